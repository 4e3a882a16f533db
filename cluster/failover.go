package cluster

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// failover elects a new leader as soon as the last one is known to be dead.
//
// Raft alone waits until it has heard no leader for 400 to 800 ms. But when a process
// dies, the kernel closes its connections and refuses new ones:
//
//	 0 ms  n1, the leader, is killed; its connections to n2 and n3 break
//	 1 ms  n2 and n3 dial n1 and are refused: it is dead
//	 2 ms  n2 asks n3 for a pre-vote, and gets it, because n3 has found n1 dead too
//	 3 ms  n2 tells its raft to stand for election
//	10 ms  n2 leads
//
// A leader that hangs, or whose host is lost, refuses nothing. It counts as dead after
// 400 ms of silence, raft's heartbeat timeout, and the rest is the same.
//
// Pre-votes have two purposes. A healthy leader stays if only one follower cannot reach it, because
// the others refuse. And two candidates do not split the votes: a node refuses one with a shorter
// log. If it could stand itself, it also refuses one with an equal log and a higher id.
//
// Nodes of earlier releases grant no pre-votes. Raft's own elections still take place, so without a
// majority here there is a leader a little later.
type failover struct {
	disconnected chan struct{} // depth 1: the leader's connections to this node have all ended

	dead atomic.Pointer[deadLeader] // nil: none was found

	mu         sync.Mutex
	heldBackAt time.Time // when this node last left the election to others

	// Only watchLeader uses these: the latest term that it saw, and when that began.
	// electionSince is zero once the term has had a leader, because then its election is over.
	seenTerm      uint64
	electionSince time.Time
}

// deadLeader is a leader that was found dead, and its term.
type deadLeader struct {
	id   string
	term uint64
	at   time.Time // if it is heard after that, it lives
}

const (
	// dyingTime is how long a process may take to end once its first connections have. Until
	// then the kernel still accepts connections, or resets them.
	dyingTime = 100 * time.Millisecond
	// grantTime is how long a node does not stand after it has granted a pre-vote, or has found
	// that it could not serve at once.
	grantTime = 100 * time.Millisecond
	// electionTime is how long a node does not disturb the election of a new term.
	electionTime = 200 * time.Millisecond
	// maxUnapplied is how many entries a node may still have to apply to serve as the leader.
	// After kill -9 there can be many thousands.
	maxUnapplied = 100
	// preVoteInterval is how often a candidate repeats its question.
	preVoteInterval = 5 * time.Millisecond
	// stragglerTimeout is how long a candidate with a majority waits for the other answers. One may
	// come from a better candidate.
	stragglerTimeout = 10 * time.Millisecond
)

// preVote is a node's answer to a candidate.
type preVote int

const (
	noPreVote      preVote = iota // no, or an earlier release, which does not know this message
	preVoteGranted                // it would vote for the candidate
	preVoteBetter                 // it is the better candidate, and will stand itself
)

// candidacy is what a candidate for the next term offers.
type candidacy struct {
	ID        string `json:"-"`    // the receiver takes it from the connection
	Term      uint64 `json:"term"` // the current one
	LastTerm  uint64 `json:"last_term"`
	LastIndex uint64 `json:"last_index"`
}

// noteDisconnected is called when all connections from a peer have ended.
func (n *Node) noteDisconnected(id string) {
	r := n.raftIfRunning()
	if r == nil {
		return
	}
	if _, leader := r.LeaderWithID(); string(leader) == id {
		signal(n.failover.disconnected)
	}
}

// watchLeader makes this node stand for election whenever it knows no living leader, until the
// node stops.
func (n *Node) watchLeader() {
	heartbeat := TimeoutsOf(n.cfg.Profile).Heartbeat
	n.failover.seenTerm = n.raft.CurrentTerm() // no election is known to be under way
	next := time.Duration(0)
	for {
		select {
		case <-n.failover.disconnected:
			n.checkDead()
		case <-time.After(next):
		case <-n.context.Done():
			return
		}
		if n.leaderless() && !n.canServe() {
			n.failover.holdBack() // it leaves the election to the others at first
		}
		for tries := 0; n.leaderless(); tries++ {
			n.noteLost()
			n.stand()
			pause := preVoteInterval
			if tries > 10 { // the others seem to be lost too
				pause = heartbeat / 2
			}
			if !n.sleep(pause) {
				return
			}
		}
		n.failover.noteTerm(n.raft.CurrentTerm(), true)
		next = heartbeat - time.Since(n.raft.LastContact())
		if next <= 0 { // this node leads, or its raft is busy
			next = heartbeat / 8
		}
	}
}

// checkDead finds out whether the leader is dead: nothing listens at its address any more, or the
// node there says that it does not lead. A peer.Refusal proves nothing: the leader also refuses a
// follower that has yet to apply a change of members.
func (n *Node) checkDead() {
	_, id := n.raft.LeaderWithID()
	if id == "" || string(id) == n.cfg.NodeID {
		return // an election has begun meanwhile
	}
	leader := &deadLeader{string(id), n.raft.CurrentTerm(), time.Now()}
	ctx, cancel := context.WithTimeout(n.context, dyingTime)
	defer cancel()
	for ctx.Err() == nil {
		if n.peers.Refused(ctx, leader.id) {
			n.failover.dead.Store(leader)
			return
		}
		answer, err := n.pingPeer(ctx, leader.id, ping{})
		switch {
		case answer.Role != "" && answer.Role != raft.Leader.String():
			n.failover.dead.Store(leader)
			return
		case err == nil:
			return // it lives, or is of an earlier release, which does not say
		}
		n.sleep(2 * time.Millisecond) // the process is just ending or starting, or cannot be reached
	}
}

// leaderless reports whether this node knows no living leader: raft knows none, or the leader was
// found dead and not heard since, or it is silent. It does not count as silent while raft is too
// busy to read its messages.
func (n *Node) leaderless() bool {
	if n.raft.State() == raft.Leader {
		return false
	}
	_, id := n.raft.LeaderWithID()
	heard, dead := n.raft.LastContact(), n.failover.dead.Load()
	return id == "" ||
		dead != nil && dead.id == string(id) && dead.term == n.raft.CurrentTerm() && heard.Before(dead.at) ||
		time.Since(heard) >= TimeoutsOf(n.cfg.Profile).Heartbeat && !n.raftTrans.Behind()
}

// canServe reports whether this node could serve as the leader.
func (n *Node) canServe() bool {
	loads, _, _ := n.state.Loading()
	last, _ := n.logs.LastIndex()
	applied, _ := n.state.Applied()
	return !loads && last <= applied+maxUnapplied && n.draining.Err() == nil && n.raftTrans.CanLead()
}

// candidacy returns what this node offers as a candidate.
func (n *Node) candidacy() candidacy {
	c := candidacy{ID: n.cfg.NodeID, Term: n.raft.CurrentTerm()}
	index, _ := n.logs.LastIndex()
	var last raft.Log
	if index > 0 && n.logs.GetLog(index, &last) == nil {
		c.LastIndex, c.LastTerm = index, last.Term
	} else { // the log is empty after a snapshot
		c.LastIndex, c.LastTerm = n.state.Reached()
	}
	return c
}

// stand makes raft stand for election, if a majority would vote for this node.
func (n *Node) stand() {
	c := n.candidacy()
	_, leader := n.raft.LeaderWithID()
	n.failover.noteTerm(c.Term, leader != "")
	if n.raftTrans.CanLead() && n.failover.mayStand() && n.winsPreVote(c) && n.failover.mayStand() {
		n.log.Info("no leader: standing for election", "term", c.Term+1)
		n.raftTrans.Stand(c.Term)
	}
}

// noteTerm notes the current term, and whether it has had a leader.
func (f *failover) noteTerm(term uint64, led bool) {
	if term != f.seenTerm {
		f.seenTerm, f.electionSince = term, time.Now()
	}
	if led {
		f.electionSince = time.Time{}
	}
}

// mayStand reports whether no other candidate has this node's pre-vote, and no election is
// under way.
func (f *failover) mayStand() bool {
	return !f.heldBack() && time.Since(f.electionSince) >= electionTime
}

// heldBack reports whether holdBack was called within the last grantTime.
func (f *failover) heldBack() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return time.Since(f.heldBackAt) < grantTime
}

// holdBack keeps this node from standing for grantTime.
func (f *failover) holdBack() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.heldBackAt = time.Now()
}

// winsPreVote asks the other voters for their pre-votes. It returns false if one of them is the
// better candidate, or if there is no majority in time.
func (n *Node) winsPreVote(c candidacy) bool {
	ctx, cancel := context.WithTimeout(n.context, TimeoutsOf(n.cfg.Profile).Heartbeat/4)
	defer cancel()
	voters := n.voters()
	if !slices.Contains(voters, n.cfg.NodeID) {
		return false
	}
	_, leader := n.raft.LeaderWithID()
	type vote struct {
		from string
		preVote
	}
	answers := make(chan vote, len(voters))
	for _, id := range voters {
		if id != n.cfg.NodeID {
			n.spawn(func() { answers <- vote{id, n.askPreVote(ctx, id, c)} })
		}
	}
	granted, missing := 1, len(voters)-1
	if slices.Contains(voters, string(leader)) {
		missing-- // it is dead, and answers only if it was started again
	}
	var late <-chan time.Time // runs once there is a majority
	for {
		if late == nil && 2*granted > len(voters) {
			late = time.After(stragglerTimeout)
		}
		if late != nil && missing == 0 {
			return true
		}
		select {
		case answer := <-answers:
			if answer.preVote == preVoteBetter {
				return false
			}
			if answer.preVote == preVoteGranted {
				granted++
			}
			if answer.from != string(leader) {
				missing--
			}
		case <-late:
			return true
		case <-ctx.Done():
			return false
		}
	}
}

// askPreVote asks one voter for its pre-vote. It repeats the question while the answer is no,
// because the voter may find out a moment later that the leader is dead.
func (n *Node) askPreVote(ctx context.Context, id string, c candidacy) preVote {
	for {
		answer, err := n.pingPeer(ctx, id, ping{Candidacy: &c})
		if answer.PreVote != noPreVote || err == nil && answer.Role == "" || ctx.Err() != nil {
			return answer.PreVote
		}
		n.sleep(preVoteInterval)
	}
}

// answerCandidate decides whether a candidate gets this node's pre-vote.
func (n *Node) answerCandidate(c candidacy) preVote {
	own := n.candidacy()
	if own.Term > c.Term || !n.leaderless() {
		return noPreVote
	}
	order := cmp.Or(cmp.Compare(own.LastTerm, c.LastTerm), cmp.Compare(own.LastIndex, c.LastIndex))
	switch {
	case (order > 0 || order == 0 && own.ID < c.ID) && n.canServe() && slices.Contains(n.voters(), own.ID):
		return preVoteBetter
	case order > 0:
		return noPreVote
	}
	n.failover.holdBack()
	return preVoteGranted
}
