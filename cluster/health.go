package cluster

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/election"
	"github.com/onced/onced/cluster/logstore"
	"github.com/onced/onced/cluster/state"
)

// health measures this node, so that package election can judge whether it is fit to lead. Above all
// it times the syncs of the disk. Slow syncs, here or on a voter, also lengthen raft's election timeout
// (setTimeoutLocked).
//
// A log append takes one sync. Storing a vote takes two, so its time is halved.
type health struct {
	*process // cfg, and draining, which ends when the node begins to stop
	raft     *consensus
	state    *state.State
	logs     *logstore.Store
	pinger   *pinger

	votingAt     atomic.Pointer[time.Time] // when the current write of a vote began, or nil
	mu           sync.Mutex
	lastSync     time.Duration
	recentSync   time.Duration // the recent peak, as slow disks are uneven: 800, 5, 5 ms give 800, 400, 200
	votes        voteTimes     // since the last append
	extraTimeout time.Duration // what was added to raft's election timeout
}

// fitness returns how well this node could lead. Package election judges that from these measurements.
func (h *health) fitness() election.Fitness {
	own := election.Health{Damaged: h.state.Damaged(), Draining: h.draining.Err() != nil, Applying: h.state.Stalled(), Writing: h.writing()}
	own.Loading, _, _ = h.state.Loading()
	last, _ := h.logs.LastIndex()
	own.Unapplied = last - min(h.state.Applied(), last)
	own.Leads = h.raft.running.Load() && h.raft.leads()
	if own.Leads && own.Writing > election.MaxWrite { // a slow leader compares itself with the others
		own.Peers = h.reports()
	}
	return own.Fitness()
}

// reports returns what each other voter said when it last responded to a ping. If it never did, its report
// is empty, and so old that the election ignores it.
func (h *health) reports() (all []election.Report) {
	for _, id := range h.raft.voters() {
		if id != h.cfg.NodeID {
			last := h.pinger.contact(id)
			last.report.Age = time.Since(last.at)
			all = append(all, last.report)
		}
	}
	return all
}

// writing returns how long the sync in progress has taken, or 0.
func (h *health) writing() time.Duration {
	if startedAt := h.votingAt.Load(); startedAt != nil {
		return max(h.logs.Stalled(), time.Since(*startedAt)/2)
	}
	return h.logs.Stalled()
}

// syncTimes returns lastSync and recentSync, each raised to the time of a sync in progress.
func (h *health) syncTimes() (last, recent time.Duration) {
	current := h.writing()
	h.mu.Lock()
	defer h.mu.Unlock()
	return max(current, h.lastSync), max(current, h.recentSync)
}

// maxSync caps the noted time of a sync, so that the election timeout grows by at most 10 s.
const maxSync = 2500 * time.Millisecond

func (h *health) noteSync(took time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lastSync = min(took, maxSync)
	h.recentSync = max(h.lastSync, h.recentSync/2)
	h.setTimeoutLocked()
}

// noteAppend notes how long an append to the log took. Only a leader makes entries, so the elections are
// over, and their votes say nothing about the next ones.
func (h *health) noteAppend(took time.Duration) {
	h.mu.Lock()
	h.votes = voteTimes{}
	h.mu.Unlock()
	h.noteSync(took)
}

// noteVote notes how long a peer took to grant its vote.
func (h *health) noteVote(peer raft.ServerID, took time.Duration) {
	if leader, _ := h.raft.leader.get(); leader != "" { // the vote was not needed
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.votes.note(peer, took, h.pinger.contact(string(peer)).report.Sync)
	h.setTimeoutLocked()
}

// setTimeoutLocked gives raft's elections the time for two votes: the candidate's, and then a voter's, whose
// disk is taken to be no faster. With syncs of 500 ms, raft would otherwise give up each election after
// 400 to 800 ms, before a vote can arrive.
func (h *health) setTimeoutLocked() {
	ownVote := 2 * h.lastSync
	extra := (ownVote + max(ownVote, h.votes.expected)).Truncate(100 * time.Millisecond)
	if h.raft.running.Load() && extra != h.extraTimeout {
		change := extra - h.extraTimeout // the timeout may also include whileJoining
		h.extraTimeout = extra
		h.raft.reload(func(c *raft.ReloadableConfig) { c.ElectionTimeout += change })
	}
}

// timedVotes is the store of term and vote. It measures its writes.
type timedVotes struct {
	StableStore
	health *health
}

func (s timedVotes) SetAll(values map[string][]byte) error {
	startedAt := time.Now()
	s.health.votingAt.Store(&startedAt)
	defer s.health.votingAt.Store(nil)
	err := s.StableStore.SetAll(values)
	s.health.noteSync(time.Since(startedAt) / 2)
	return err
}

// voteTimes tells a candidate how long to wait for its voters, from the votes that they have granted. Suppose
// that n3 is dead, and that a sync of n2 takes 500 ms:
//
//	   0 ms  n1 asks n2 for its vote
//	 600 ms  n1 gives up the election
//	1000 ms  the vote arrives. From now on, the elections of n1 last 1000 ms longer
//
// A dead or hung node grants no vote, so nobody waits for it.
type voteTimes struct {
	last     map[raft.ServerID]time.Duration // how long each peer's last vote took
	expected time.Duration                   // how long the slowest voter will need
}

// note notes that the vote of a peer took so long. sync is what the peer reports for its disk.
//
// One late vote may only mean that a node or the network paused. So a vote counts only as far as the peer's
// previous one was late too, or as four syncs explain it: its own two, and those of a write before it.
func (v *voteTimes) note(peer raft.ServerID, took, sync time.Duration) {
	explained := max(v.last[peer], 4*sync)
	v.expected = max(v.expected, min(took, explained, 2*maxSync))
	if v.last == nil {
		v.last = map[raft.ServerID]time.Duration{}
	}
	v.last[peer] = took
}
