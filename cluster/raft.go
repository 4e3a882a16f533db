package cluster

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/raftfix"
)

// consensus gives the other parts of a node access to raft. They are created before raft, which
// starts only once the cluster has formed.
type consensus struct {
	// Node.start sets the next four, and then running. Until then they must not be read.
	*raft.Raft
	term      func() uint64 // Raft.CurrentTerm, unless a test replaces it
	trans     *raftfix.Transport
	proposer  *proposer
	running   atomic.Bool
	reloading sync.Mutex // see reload

	admittedBy uint64 // the index at which joining ends, or 0. Node.beginJoining sets it before raft runs

	leader raftLeader
	// appliedOwnTerm is true once this node, as the leader, has applied an entry of its own term,
	// and so everything that was committed before it. Only duties sets it.
	appliedOwnTerm atomic.Bool
}

func (c *consensus) ifRunning() *raft.Raft {
	if c.running.Load() {
		return c.Raft
	}
	return nil
}

// reload changes a setting of raft, and keeps the others. change must leave them valid.
func (c *consensus) reload(change func(*raft.ReloadableConfig)) {
	c.reloading.Lock()
	defer c.reloading.Unlock()
	config := c.ReloadableConfig()
	change(&config)
	_ = c.ReloadConfig(config)
}

func (c *consensus) leads() bool { return c.State() == raft.Leader }

// servers returns raft's latest configuration.
func (c *consensus) servers() []raft.Server { return c.GetConfiguration().Configuration().Servers }

// server returns the entry of a node in that configuration.
func (c *consensus) server(id string) (_ raft.Server, ok bool) {
	for _, s := range c.servers() {
		if string(s.ID) == id {
			return s, true
		}
	}
	return raft.Server{}, false
}

// voters returns the ids of the servers that have a vote.
func (c *consensus) voters() (ids []string) {
	for _, s := range c.servers() {
		if s.Suffrage == raft.Voter {
			ids = append(ids, string(s.ID))
		}
	}
	return ids
}

// raftLeader has the id of the leader that raft knows, and wakes the goroutines that wait for a
// change. That node may have died already: see elections.leaderless.
type raftLeader struct {
	mu      sync.Mutex
	id      string
	changed chan struct{} // never nil; closed at the next change
}

// get returns the leader's id, or "" if raft knows none. The channel is closed when that changes.
func (l *raftLeader) get() (string, <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.id, l.changed
}

func (l *raftLeader) set(id string) {
	l.mu.Lock()
	l.id = id
	l.mu.Unlock()
	l.wake()
}

// wake makes the goroutines that wait for a change look again.
func (l *raftLeader) wake() {
	l.mu.Lock()
	defer l.mu.Unlock()
	close(l.changed)
	l.changed = make(chan struct{})
}

// follow keeps the id up to date from r's observations, until the node stops.
func (l *raftLeader) follow(p *process, r *raft.Raft) {
	seen := make(chan raft.Observation, 1) // one is enough, as it only says that something has changed
	observer := raft.NewObserver(seen, false, nil)
	r.RegisterObserver(observer)
	defer r.DeregisterObserver(observer)
	for last := ""; p.context.Err() == nil; {
		if _, id := r.LeaderWithID(); string(id) != last {
			last = string(id)
			l.set(last)
			p.met.leaderChanges.Inc()
			if last != "" {
				p.log.Info("leader elected", "leader", last, "term", r.CurrentTerm())
			} else {
				p.log.Debug("leader lost")
			}
		}
		select {
		case <-seen:
		case <-p.context.Done():
		}
	}
}

func raftConfig(c Config, logger hclog.Logger) *raft.Config {
	rc := raft.DefaultConfig()
	raftfix.Configure(rc)
	rc.LocalID = raft.ServerID(c.NodeID)
	timeouts := TimeoutsOf(c.Profile)
	rc.HeartbeatTimeout, rc.ElectionTimeout, rc.LeaderLeaseTimeout = timeouts.Heartbeat, timeouts.Election, timeouts.LeaderLease
	// An idle follower learns of a commit within twice this time, and then wakes the requests that
	// wait for it.
	rc.CommitTimeout = 20 * time.Millisecond
	rc.SnapshotInterval = c.SnapshotInterval
	rc.SnapshotThreshold = c.SnapshotEntries
	rc.TrailingLogs = c.TrailingLogs
	rc.NoSnapshotRestoreOnStart = true // the state is on disk: a start only applies the entries after it
	rc.Logger = logger
	return rc
}
