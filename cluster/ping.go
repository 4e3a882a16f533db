package cluster

import (
	"context"
	"sync"
	"time"

	"github.com/onced/onced/cluster/election"
	"github.com/onced/onced/cluster/rpc"
	"github.com/onced/onced/cluster/status"
)

// ping is the one request by which nodes ask each other about their state. Its optional fields ask for
// more, and the leader uses it to announce its time and progress. Node.handlePing responds to it.
type ping struct {
	From    string `json:"from"`              // the sender's node id
	Leader  bool   `json:"leader,omitempty"`  // the sender leads, and announces the next four
	Time    int64  `json:"time,omitempty"`    // the leader's cluster time, ms
	Ahead   int64  `json:"ahead,omitempty"`   // how far that is ahead of the majority's clocks, ms
	Applied uint64 `json:"applied,omitempty"` // by the leader
	// Changes are the last changes of leader. Operators see them in the node's status.
	Changes []status.LeaderChange `json:"changes,omitempty"`
	// AwaitsClocks: the sender leads, but announces nothing yet, as the clocks disagree (clock.IsWaiting).
	AwaitsClocks bool `json:"awaits_clocks,omitempty"`
	// Gateways asks for the gateways that have reported to the peer.
	Gateways bool `json:"gateways,omitempty"`
	// Uses says when each token was last used, as far as the sender knows. The peer sends back what it knows.
	Uses *TokenUses `json:"uses,omitempty"`
	// Candidacy asks for a pre-vote: would the peer vote for the sender in the next term?
	Candidacy *election.Candidacy `json:"candidacy,omitempty"`
}

type pong struct {
	Wall     int64  `json:"wall"`    // this node's wall clock, ms
	Applied  uint64 `json:"applied"` // the index of the last log entry that it has applied
	HTTPAddr string `json:"http_addr"`
	Settings string `json:"settings"` // a digest of Config.Settings
	Ready    bool   `json:"ready"`
	Reason   string `json:"reason,omitempty"` // why it is not
	Level    uint32 `json:"level"`            // the highest feature level it supports (upgrade.go)
	// Unique is its --unique. Vetting: it may yet stop because of one of these names (unique_flags.go).
	Unique  []string `json:"unique,omitempty"`
	Vetting bool     `json:"vetting,omitempty"`
	// Logged is the index of the last entry in its log.
	Logged uint64 `json:"logged,omitempty"`
	// TLS is "on", "off", or "migration", which also accepts plain text. File is the digest of the
	// cluster file, which has the certificate authorities.
	TLS  string `json:"tls,omitempty"`
	File string `json:"cluster_file,omitempty"`
	// Role is the state of the node's raft, such as Leader.
	Role    string           `json:"role,omitempty"`
	PreVote election.PreVote `json:"pre_vote,omitempty"` // the response to ping.Candidacy
	// The next three help to choose the leader (election.Report).
	Fitness    election.Fitness `json:"fitness,omitempty"`      // how well the node could lead
	Sync       int64            `json:"sync_ms,omitempty"`      // how long a sync of its disk has taken recently
	CutOffFrom string           `json:"cut_off_from,omitempty"` // a leader that the node hears, but does not reach
	// Changes are those of the ping with the earlier ones, if the leader lacks them (leaderHistory).
	Changes []status.LeaderChange `json:"changes,omitempty"`
	// Gateways are those that have reported to the node, if the ping asks for them.
	Gateways         []reportedGateway `json:"gateways,omitempty"`
	Uses             *TokenUses        `json:"uses,omitempty"`
	status.Condition                   // figures for operators, such as the release and the free disk space
}

// pinger sends pings, and remembers the last response of each peer.
type pinger struct {
	*process            // cfg, log and backOff
	conns    *rpc.Conns // the connections to the peers
	contacts sync.Map   // the last contact with each peer, by node id
}

const pingTimeout = 500 * time.Millisecond

func (p *pinger) ping(ctx context.Context, id string, request ping) (response pong, _ error) {
	request.From = p.cfg.NodeID
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	if err := p.conns.To(id).AskJSON(ctx, rpc.FramePing, request, &response); err != nil {
		return pong{}, err
	}
	report := election.Report{Fitness: response.Fitness, Sync: time.Duration(response.Sync) * time.Millisecond, CutOff: response.CutOffFrom == p.cfg.NodeID}
	if status.TooOld(response.Version) && response.Version != p.contact(id).version {
		p.log.Warn("a peer runs too old a release, and "+status.UpgradeStep, "peer", id, "release", response.Version)
	}
	p.contacts.Store(id, contact{response.HTTPAddr, response.Version, response.Role, response.Applied, report, time.Now()})
	return response, nil
}

// awaitPong pings a peer until it responds, but at most for voteTimeout.
func (p *pinger) awaitPong(ctx context.Context, id string) (pong, error) {
	ctx, cancel := context.WithTimeout(ctx, voteTimeout)
	defer cancel()
	for tries := 0; ; tries++ {
		response, err := p.ping(ctx, id, ping{})
		if err == nil || p.backOff(ctx, tries, nil) != nil {
			return response, err
		}
	}
}

// contact is what a peer said when it last responded.
type contact struct {
	httpAddr string // for clients
	version  string // its release
	role     string
	applied  uint64
	report   election.Report // its Age is not set: see at
	at       time.Time       // with a monotonic clock
}

// contact returns the last contact with a peer, or zero if there was none.
func (p *pinger) contact(id string) contact {
	last, _ := p.contacts.Load(id)
	known, _ := last.(contact)
	return known
}
