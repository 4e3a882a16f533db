package cluster

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/fsm"
)

// ClusterStatus is the cluster as the answering node sees it. The answer of GET /v1/cluster is this
// as JSON, so its fields must keep their names.
type ClusterStatus struct {
	ClusterID    string       `json:"cluster_id"` // a UUID; "" until the cluster is formed
	Leader       string       `json:"leader"`     // node id; "" while no living one is known
	Term         uint64       `json:"term"`
	Nodes        []NodeStatus `json:"nodes"`
	ClusterTime  Stamp        `json:"cluster_time"`  // this node's estimate
	FeatureLevel uint32       `json:"feature_level"` // what all nodes understand (fsm/level.go)
	Node         string       `json:"node"`          // the id of the answering node
	Version      string       `json:"version"`       // its release
	Records      Records      `json:"records"`
	// ClaimedLeader is a peer that says it leads, while Leader is "". Raft's heartbeats arrive over connections
	// that the leader dials, so a node whose Raft port is blocked has no leader, although it can still ping it.
	ClaimedLeader string `json:"claimed_leader,omitempty"`
	// TimeAhead is how far ClusterTime is ahead of the nodes' clocks, in milliseconds, after those were set back.
	TimeAhead int64 `json:"cluster_time_ahead_ms,omitempty"`
	// Gateways are those that reported to any node recently, sorted by name.
	Gateways []Gateway `json:"gateways"`
	// Unique are the unique fields, sorted by name.
	Unique []UniqueStatus `json:"unique"`
	// EndingTokens warn of API tokens: a caller still uses a secret that will soon expire (endingSecrets).
	EndingTokens []EndingToken `json:"ending_tokens,omitempty"`
	// Settings are those of the responding node. Package api adds them.
	Settings *KeySettings `json:"settings,omitempty"`
}

// KeySettings are a node's --ttl, and the unique fields that it enforces.
type KeySettings struct {
	TTL    int64    `json:"ttl_ms"`
	Unique []string `json:"unique"` // empty if there are none
}

type NodeStatus struct {
	ID       string `json:"id"`
	RaftAddr string `json:"raft_addr"`
	HTTPAddr string `json:"http_addr"` // as the node reported it; "" if it never answered
	Voter    bool   `json:"voter"`
	// Healthy: the node answered just now, and is ready. Reason is why it is not ready.
	Healthy      bool   `json:"healthy"`
	AppliedIndex uint64 `json:"applied_index"`
	// LastContact is when the node last answered; nil if it never did.
	LastContact *Stamp `json:"last_contact"`
	// SettingsDigest is a digest of the settings that must be the same on all nodes.
	SettingsDigest string `json:"settings_digest"`
	Reason         string `json:"reason,omitempty"`
	// TLS is the mode of the node's ports for clients and peers: "on", "off", or "migration",
	// which also accepts plain text. It is "unknown" if the node does not answer.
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
	// Since the node started: requests that it let run, and requests that it answered with a
	// recorded response.
	NewKeys int64 `json:"new_keys,omitempty"`
	Replays int64 `json:"replays,omitempty"`
}

func (n *Node) condition() Condition {
	c := Condition{
		Version: n.cfg.Version, DiskFree: n.quota.diskFree.Load(), NewKeys: n.met.newKeys.Load(), Replays: n.met.replays.Load(),
		StoreBytes: n.quota.storeBytes.Load(), StoreLimit: n.cfg.MaxStore, StoreDamaged: n.state.FoundDamage(), LastBackup: Stamp(n.lastBackup.Load()),
		Overloaded: n.newKeys.Overloaded(),
	}
	if meta := n.state.Meta(); meta.ListsBlocked() {
		c.Blocked = new(meta.Blocked)
	}
	return c
}

// Records counts what a node has stored.
type Records struct {
	Claimed   int64 `json:"claimed"`
	Completed int64 `json:"completed"`
	Unknown   int64 `json:"unknown"`
	Resources int64 `json:"resources"`
}

func RecordsOf(m *fsm.Meta) Records {
	return Records{m.GetClaimed(), m.GetCompleted(), m.GetUnknown(), m.GetResources()}
}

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

// Status asks every node for its state, and for the gateways that have reported to it.
func (n *Node) Status(ctx context.Context) (ClusterStatus, error) {
	if err := n.ready.checkRemoved(); err != nil {
		return ClusterStatus{}, err
	}
	meta := n.state.Meta()
	s := ClusterStatus{
		ClusterID: FormatID(meta.ClusterId), Nodes: []NodeStatus{}, ClusterTime: Stamp(n.Now()), FeatureLevel: meta.FeatureLevel,
		Node: n.cfg.NodeID, Version: n.cfg.Version, Records: RecordsOf(meta), Unique: UniqueStatusOf(meta),
		Gateways: []Gateway{}, TimeAhead: n.clock.AheadOfClocks().Milliseconds(),
	}
	if !n.raft.running.Load() {
		return s, nil
	}
	leadership := n.Leadership()
	s.Leader, s.Term = leadership.Leader, leadership.Term
	servers := n.raft.servers()
	s.Nodes = make([]NodeStatus, len(servers))
	answers := make([]pong, len(servers))
	question := ping{Gateways: true}
	hasExpiringSecret := func(t *fsm.Token) bool { return len(t.Secrets) > 1 || t.ExpiresAt != 0 } // a rotated token has two
	if slices.ContainsFunc(n.state.Tokens(), hasExpiringSecret) {
		question.Uses = new(n.uses.known()) // for EndingTokens: all nodes exchange when secrets were last used
	}
	var asking sync.WaitGroup
	for i, srv := range servers {
		asking.Go(func() { s.Nodes[i], answers[i] = n.nodeStatus(ctx, srv, question) })
	}
	asking.Wait()
	var gateways [][]reportedGateway
	var claimedAt uint64 // a deposed leader may not know it yet: of two claims, that with more applied entries counts
	for i, answer := range answers {
		gateways = append(gateways, answer.Gateways)
		if id := s.Nodes[i].ID; s.Leader == "" && id != s.Node && answer.Role == raft.Leader.String() && answer.Applied >= claimedAt {
			s.ClaimedLeader, claimedAt = id, answer.Applied
		}
	}
	s.Gateways, s.EndingTokens = latestReports(gateways), endingSecrets(n.Tokens(), n.uses.known(), n.Now())
	for i, g := range s.Gateways {
		if len(g.Authorities) > 0 { // the CAs that it trusts; gateways without TLS report none
			s.Gateways[i].Missing = n.cfg.Certificates.UntrustedAuthority(g.Authorities) // a CA that it lacks
		}
	}
	return s, nil
}

// nodeStatus pings one node, which may be this one. It also returns the node's response.
func (n *Node) nodeStatus(ctx context.Context, srv raft.Server, question ping) (NodeStatus, pong) {
	s := NodeStatus{ID: string(srv.ID), RaftAddr: string(srv.Address), Voter: srv.Suffrage == raft.Voter, TLS: "unknown"}
	var answer pong
	asked := time.Now()
	last := contact{at: asked}
	if s.ID == n.cfg.NodeID {
		answer = n.answerPing(s.ID, ping{Gateways: true})
	} else {
		var err error
		answer, err = n.pinger.ping(ctx, s.ID, question)
		last = n.pinger.contact(s.ID)
		if err != nil {
			answer = pong{HTTPAddr: last.httpAddr, TLS: s.TLS}
		}
		if answer.Uses != nil {
			n.uses.merge(*answer.Uses)
		}
	}
	if n.clock.IsAnnounced() && answer.Wall != 0 { // both cluster time and the peer's wall clock are known
		// The peer read its clock about half a round trip ago.
		s.ClockAhead = new(answer.Wall + time.Since(asked).Milliseconds()/2 - n.Now() + n.clock.AheadOfClocks().Milliseconds())
	}
	if !last.at.IsZero() {
		s.LastContact = new(Stamp(last.at.UnixMilli()))
	}
	s.HTTPAddr, s.AppliedIndex, s.SettingsDigest, s.Healthy, s.Reason = answer.HTTPAddr, answer.Applied, answer.Settings, answer.Ready, answer.Reason
	s.TLS, s.ClusterFile, s.Condition = cmp.Or(answer.TLS, "off"), answer.File, answer.Condition
	return s, answer
}

// Leadership returns the leader that this node knows, and the last changes of leader.
func (n *Node) Leadership() Leadership {
	l := Leadership{Node: n.cfg.NodeID, Changes: n.history.get()}
	if !n.raft.running.Load() {
		return l
	}
	l.Term = n.raft.term()
	if n.failover.leaderless() {
		l.Changes = n.history.underWay(l.Term) // also lists the election that is going on
	} else {
		_, id := n.raft.LeaderWithID()
		l.Leader = string(id)
	}
	return l
}

// HearGateway takes the report of a gateway. Status returns it on every node. If the gateway is new
// or has changed, and differs from another one, that is logged.
func (n *Node) HearGateway(g Gateway) {
	if !n.gateways.record(g, time.Now()) {
		return
	}
	for _, other := range n.gateways.list(time.Now()) {
		if in := g.DifferenceTo(other.Gateway); in != "" {
			n.log.Warn("two gateways of one service have different configurations, so a retry may run again: onced status lists all gateways", "gateway", g.Name, "other", other.Name, "differs_in", in)
			return
		}
	}
}
