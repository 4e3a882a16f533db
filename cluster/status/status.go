// Package status has the documents in which a node reports on the cluster, and their findings. It needs no running node.
package status

import (
	"time"
	"uuid"

	"github.com/onced/onced/fsm"
)

// Cluster is the cluster as the responding node sees it. The response of GET /v1/cluster is this
// as JSON, so its fields must keep their names.
type Cluster struct {
	ClusterID    string  `json:"cluster_id"` // a UUID; "" until the cluster is formed
	Leader       string  `json:"leader"`     // node id; "" while no living one is known
	Term         uint64  `json:"term"`
	Nodes        []Node  `json:"nodes"`
	ClusterTime  Stamp   `json:"cluster_time"`  // this node's estimate
	FeatureLevel uint32  `json:"feature_level"` // what all nodes understand (fsm/level.go)
	Node         string  `json:"node"`          // the id of the responding node
	Version      string  `json:"version"`       // its release
	Records      Records `json:"records"`
	// ClaimedLeader is a peer that says it leads, while Leader is "". Raft's heartbeats arrive over connections
	// that the leader dials, so a node whose Raft port is blocked has no leader, although it can still ping it.
	ClaimedLeader string `json:"claimed_leader,omitempty"`
	// TimeAhead is how far ClusterTime is ahead of the nodes' clocks, in milliseconds, after those were set back.
	TimeAhead int64 `json:"cluster_time_ahead_ms,omitempty"`
	// Gateways are those that reported to any node recently, sorted by name.
	Gateways []Gateway `json:"gateways"`
	// Unique are the unique fields, sorted by name.
	Unique []UniqueField `json:"unique"`
	// EndingTokens warn of API tokens: a caller still uses a secret that will soon expire (endingSecrets).
	EndingTokens []EndingToken `json:"ending_tokens,omitempty"`
	// Settings are those of the responding node. Package api adds them, and the Findings.
	Settings *KeySettings `json:"settings,omitempty"`
	Findings []Finding    `json:"findings"`
}

// KeySettings are a node's --ttl, and the unique fields that it enforces.
type KeySettings struct {
	TTL    int64    `json:"ttl_ms"`
	Unique []string `json:"unique"` // empty if there are none
}

type Node struct {
	ID       string `json:"id"`
	RaftAddr string `json:"raft_addr"`
	HTTPAddr string `json:"http_addr"` // as the node reported it; "" if it never responded
	Voter    bool   `json:"voter"`
	// Healthy: the node responded just now, and is ready. Reason is why it is not ready.
	Healthy      bool   `json:"healthy"`
	AppliedIndex uint64 `json:"applied_index"`
	// LastContact is when the node last responded; nil if it never did.
	LastContact *Stamp `json:"last_contact"`
	// SettingsDigest is a digest of the settings that must be the same on all nodes.
	SettingsDigest string `json:"settings_digest"`
	Reason         string `json:"reason,omitempty"`
	// TLS is the mode of the node's ports for clients and peers: "on", "off", or "migration",
	// which also accepts plain text. It is "unknown" if the node does not respond.
	TLS string `json:"tls"`
	// ClusterFile is the digest of its cluster file, which has the certificate authorities and
	// should be the same on all nodes; "" if it has none.
	ClusterFile string `json:"cluster_file"`
	// ClockAhead is how far its clock is ahead of the majority's, in milliseconds, or nil if that is
	// unknown.
	ClockAhead *int64 `json:"clock_ahead_ms,omitempty"`
	Condition
}

// Condition is what a node reports about itself for operators. Unknown fields are left out.
type Condition struct {
	Version  string `json:"version,omitempty"`         // the release
	DiskFree *int64 `json:"disk_free_bytes,omitempty"` // where the data directory is
	Blocked  *int64 `json:"keys_blocked,omitempty"`    // keys that need a decision
	// At StoreLimit the node refuses new keys. 0 is no limit.
	StoreBytes int64 `json:"store_bytes,omitempty"`
	StoreLimit int64 `json:"store_limit_bytes,omitempty"`
	// StoreDamaged: the node has found damage in its store, and must be replaced. It may still be healthy.
	StoreDamaged bool `json:"store_damaged,omitempty"`
	// Overloaded: the node refuses the new keys that it cannot store soon.
	Overloaded bool `json:"overloaded,omitempty"`
	// LastBackup is when a backup was last reported to it as stored, since it started.
	LastBackup Stamp `json:"last_backup_at,omitzero"`
	// Since the node started: requests that it let run, and requests to which it responded with a
	// recorded response.
	NewKeys int64 `json:"new_keys,omitempty"`
	Replays int64 `json:"replays,omitempty"`
}

// Records counts what a node has stored.
type Records struct {
	Claimed   int64 `json:"claimed"`
	Completed int64 `json:"completed"`
	Unknown   int64 `json:"unknown"`
	Resources int64 `json:"resources"`
}

// RecordsOf returns the counts of a state.
func RecordsOf(m *fsm.Meta) Records {
	return Records{Claimed: m.GetClaimed(), Completed: m.GetCompleted(), Unknown: m.GetUnknown(), Resources: m.GetResources()}
}

func (r Records) Keys() int64 { return r.Claimed + r.Completed + r.Unknown }

// Stamp is a time in Unix milliseconds. In JSON it is a string such as "2026-03-01T10:00:00.000Z".
type Stamp int64

func (t Stamp) Time() time.Time { return time.UnixMilli(int64(t)).UTC() }

func (t Stamp) String() string { return t.Time().Format("2006-01-02T15:04:05.000Z07:00") }

func (t Stamp) MarshalJSON() ([]byte, error) { return []byte(`"` + t.String() + `"`), nil }

func (t *Stamp) UnmarshalJSON(b []byte) error {
	var at time.Time
	err := at.UnmarshalJSON(b)
	*t = Stamp(at.UnixMilli())
	return err
}

// LargeClockStep is from which size operators are told that the majority's clocks have jumped.
const LargeClockStep = 10 * time.Second

// FormatID returns the id of a cluster as a UUID, or "" if there is none.
func FormatID(id []byte) string {
	if len(id) != len(uuid.UUID{}) {
		return ""
	}
	return uuid.UUID(id).String()
}

// Leadership says who leads, as far as one node knows without asking another. It is the response of
// GET /v1/cluster/leader.
type Leadership struct {
	Node   string `json:"node"`   // the one that was asked
	Leader string `json:"leader"` // "" while no living leader is known
	Term   uint64 `json:"term"`
	// Changes has the latest change of leader first. While there is no leader, that one is under way.
	Changes []LeaderChange `json:"changes"`
}

// LeaderChange says which node became the leader, when, and what became of the one before.
type LeaderChange struct {
	Leader string `json:"leader"` // "" while the change is under way
	Term   uint64 `json:"term"`
	At     Stamp  `json:"at,omitempty"` // when the leader began to accept commands
	// Previous is the leader before, if any. Lost is when it was found dead, was last heard, or
	// lost its quorum. It is 0 if that node transferred leadership.
	Previous string `json:"previous,omitempty"`
	Lost     Stamp  `json:"lost,omitempty"`
}

// EndingToken is a secret that is in use, and will soon be refused. Its holder needs a new one
// before then. There are two kinds:
//
//   - "old": a rotation has replaced the secret, and it was used in the last 15 minutes.
//   - "current": the token expires within 14 days, or within a third of its life if that is less,
//     and it was used in the last 7 days. So a token for 90 days is ending from day 76, and one for
//     3 hours in its last hour.
//
// An expired secret stays in the list as long as its last use is within those 15 minutes or 7 days.
type EndingToken struct {
	Name   string `json:"name"`
	Secret string `json:"secret"`
	EndsAt Stamp  `json:"ends_at"`
	UsedAt Stamp  `json:"used_at"`
}

// OldSecret and CurrentSecret are the values of EndingToken.Secret.
const (
	OldSecret     = "old"
	CurrentSecret = "current"
)

// UniqueField is a unique field in the status of the cluster.
type UniqueField struct {
	Field string `json:"field"`
	State string `json:"state"`
	// Indexed is how many resources the index covers. While the field is removed, it counts the index entries that were passed.
	Indexed    int64 `json:"indexed"`
	Duplicates int64 `json:"duplicates"`
	// Unused: the field is complete, and there are resources, but none has a value in it.
	Unused bool `json:"unused,omitzero"`
	// StuckAt is a resource with more than fsm.MaxIndexedValues values. The build continues once it is deleted.
	StuckAt *ResourceName `json:"stuck_at,omitempty"`
}

// ResourceName identifies a resource among those of all namespaces.
type ResourceName struct {
	Namespace string `json:"namespace"`
	ID        string `json:"id"`
}

// The values of UniqueField.State. fsm.proto explains them.
const (
	UniqueBuilding = "building"
	UniqueChecking = "checking"
	UniqueComplete = "complete"
	UniqueRemoving = "removing"
)

var uniqueStates = map[fsm.UniqueState]string{
	fsm.UniqueState_BUILDING: UniqueBuilding, fsm.UniqueState_CHECKING: UniqueChecking, fsm.UniqueState_COMPLETE_INDEX: UniqueComplete, fsm.UniqueState_REMOVING: UniqueRemoving,
}

// UniqueFieldsOf returns the cluster's unique fields, sorted by name.
func UniqueFieldsOf(meta *fsm.Meta) []UniqueField {
	all := []UniqueField{}
	for _, f := range meta.UniqueFields {
		s := UniqueField{Field: f.Name, State: uniqueStates[f.State], Indexed: f.Visited, Duplicates: f.Duplicates}
		if f.State == fsm.UniqueState_COMPLETE_INDEX {
			s.Indexed = meta.Resources
		}
		if resource, stuck := f.StuckAt(); stuck {
			s.StuckAt = &ResourceName{resource.Namespace, resource.Key}
		}
		all = append(all, s)
	}
	return all
}
