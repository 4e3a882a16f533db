package cluster

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/election"
)

// fitness measures this node's health, and returns what package election makes of it.
func (n *Node) fitness() election.Fitness {
	h := election.Health{Draining: n.draining.Err() != nil, Applying: n.state.Stalled(), Writing: max(n.logs.Stalled(), n.syncs.voting())}
	h.Loading, _, _ = n.state.Loading()
	last, _ := n.logs.LastIndex()
	applied := n.state.Applied()
	h.Unapplied = last - min(applied, last)
	if r := n.raftIfRunning(); r != nil && r.State() == raft.Leader {
		h.Leads = true
		if h.Writing > election.MaxWrite {
			h.Peers = n.reports()
		}
	}
	return h.Fitness()
}

// reports returns what each other voter said when it last answered. That of a voter that never
// answered is too old to count.
func (n *Node) reports() (all []election.Report) {
	for _, id := range n.voters() {
		if id != n.cfg.NodeID {
			last := n.contact(id)
			last.report.Age = time.Since(last.at)
			all = append(all, last.report)
		}
	}
	return all
}

// syncs measures how long this node's disk takes for a sync. An append to the log has one, and a
// vote has two. Below fsm.CallerLevel a vote has up to six, so its syncs seem three times as slow.
type syncs struct {
	mu       sync.Mutex
	last     time.Duration
	recent   time.Duration // the longest one, halved with each later write: slow disks are also uneven
	votingAt time.Time     // when the current write of a vote began; zero if there is none
	extra    time.Duration // what was added to raft's election timeout
}

// voting returns how long each sync of the vote that is being written has taken, or 0.
func (s *syncs) voting() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.votingAt.IsZero() {
		return 0
	}
	return time.Since(s.votingAt) / 2
}

func (s *syncs) setVoting(at time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.votingAt = at
}

// syncTimes returns how long the last sync took, and the recent ones. Both include the current one.
func (n *Node) syncTimes() (last, recent time.Duration) {
	current := max(n.logs.Stalled(), n.syncs.voting())
	n.syncs.mu.Lock()
	defer n.syncs.mu.Unlock()
	return max(current, n.syncs.last), max(current, n.syncs.recent)
}

// maxSync is the longest sync that an election allows for.
const maxSync = 2500 * time.Millisecond

// noteSync notes how long a sync took, and gives raft's elections the time for four such syncs: the
// candidate's vote, and then the voters'. With syncs of 500 ms, raft would otherwise give up each
// election after 400 to 800 ms, before a vote can arrive.
func (n *Node) noteSync(took time.Duration) {
	s := &n.syncs
	s.mu.Lock()
	defer s.mu.Unlock()
	s.last = min(took, maxSync)
	s.recent = max(s.last, s.recent/2)
	extra := (4 * s.last).Truncate(100 * time.Millisecond)
	if r := n.raftIfRunning(); r != nil && extra != s.extra {
		s.extra = extra
		config := r.ReloadableConfig()
		config.ElectionTimeout = TimeoutsOf(n.cfg.Profile).Election + extra
		_ = r.ReloadConfig(config) // a longer timeout is always valid
	}
}

// timedVotes is the store of term and vote. It measures its writes.
type timedVotes struct {
	StableStore
	n *Node
}

// SetAll implements raftfix.StableStore.
func (s timedVotes) SetAll(values map[string][]byte) error {
	startedAt := time.Now()
	s.n.syncs.setVoting(startedAt)
	defer s.n.syncs.setVoting(time.Time{})
	err := s.StableStore.SetAll(values)
	s.n.noteSync(time.Since(startedAt) / 2)
	return err
}
