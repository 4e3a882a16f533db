// Package election decides when a node stands for election, whom it supports, and when a leader
// gives up the lead. It has no goroutines, no clock and no raft: package cluster gives it events,
// and carries out its actions. Raft still counts the votes, so a bug here costs time, not data.
//
// Raft alone waits until it has heard no leader for 400 to 1,200 ms. But when a process dies, the
// kernel closes its connections and refuses new ones:
//
//	 0 ms  n1, the leader, is killed; its connections to n2 and n3 break   Disconnected
//	 1 ms  n2 and n3 dial n1 and are refused: it is dead                   Probe, FoundDead
//	 2 ms  n2 asks n3 for a pre-vote, and gets it                          Ask, Responded
//	 3 ms  n2 tells its raft to stand for election                         Stand
//	10 ms  n2 leads
//
// A leader that hangs, or whose host is lost, refuses nothing. It counts as dead after 400 ms of
// silence, raft's heartbeat timeout, and the rest is the same.
//
// A pre-vote says "I would vote for you", and a candidate stands only with a quorum of them. So a
// healthy leader stays if only one follower cannot reach it, because the others refuse. And two
// candidates do not split the votes: a node refuses one with a shorter log. If it could serve at
// once (Fit, in fitness.go), it also refuses one with an equal log and a higher id.
//
// Raft's own elections still take place, so without a quorum here there is a leader a little later.
package election

import (
	"slices"
	"time"
)

const (
	// grantTime is how long a node does not stand after it has granted a pre-vote.
	grantTime = 100 * time.Millisecond
	// reluctantTime is how long a node that lags or is stopping (Reluctant) lets the others stand first.
	reluctantTime = 200 * time.Millisecond
	// neededTime is how long a CannotApply node with the longest log waits before it stands (MayStand).
	neededTime = 300 * time.Millisecond
	// When a new term begins, a node gives its election time to finish: it neither stands nor grants
	// pre-votes. It waits for electionTime plus electionSyncs disk syncs: 250 ms if a sync takes 10 ms.
	// In that time the candidate, and then the voters, write a vote of two syncs each.
	electionTime  = 200 * time.Millisecond
	electionSyncs = 5
)

// Election is one node's part in elections. It is not safe for concurrent use.
type Election struct {
	id        string
	heartbeat time.Duration // how long a leader may be silent

	term            uint64    // the latest one
	electingAt      time.Time // when it began; zero once it has had a leader
	dead            Probe     // the last leader that was found dead, and when
	leaderlessSince time.Time // zero while there is a living leader
	grantedAt       time.Time // when this node last granted a pre-vote
	aheadSince      time.Time // since when every candidate has had a shorter log than this node, or zero

	round  *round    // nil while this node asks for no pre-votes
	rounds int       // how many it has begun
	askAt  time.Time // the next round begins no earlier

	reach    reach    // as a follower: whether its pings reach the leader (reach.go)
	transfer transfer // as the leader: when it may transfer leadership (reach.go)
}

// New returns the Election of the node id, whose raft starts in a term.
func New(id string, term uint64, heartbeat time.Duration) *Election {
	return &Election{id: id, term: term, heartbeat: heartbeat}
}

// Step returns what the node must do after an event. v is what the node and its raft know now.
func (e *Election) Step(now time.Time, v View, event Event) (actions []Action) {
	if dead, ok := event.(FoundDead); ok {
		e.dead = Probe(dead)
	}
	e.observe(now, v)
	switch event := event.(type) {
	case Disconnected:
		if event.Peer == v.Leader {
			actions = append(actions, Probe{v.Leader, v.Term, now})
		}
	case Asked: // a candidate asks for a pre-vote, as in the example above
		e.noteCandidate(now, v, event.Position)
		actions = append(actions, Respond{e.preVote(now, v, event)})
	case RaftAsked: // a candidate asks for a pre-vote in one of raft's own elections
		e.noteCandidate(now, v, event.Log)
		preVote := Granted
		if e.electing(now, v) { // raft would grant it even while it stands itself
			preVote = Refused
		}
		actions = append(actions, Respond{preVote})
	case Responded:
		e.count(now, event)
	case Pinged: // a ping to the leader has ended
		e.reach.note(now, event)
	case Transferred: // a transfer of leadership has ended
		e.transfer = transfer{notBefore: now.Add(transferPause)}
	}
	switch {
	case v.Leader == e.id:
		return append(actions, e.lead(now, v)...) // it gives up the lead if a quorum cannot reach it
	case e.Leaderless(now, v):
		return append(actions, e.campaign(now, v)...) // round.go
	}
	return append(actions, e.reach.ping(now)...)
}

func (e *Election) observe(now time.Time, v View) {
	if v.Term != e.term {
		e.term, e.electingAt = v.Term, now
	}
	if v.Leader != "" {
		e.electingAt = time.Time{}
	}
	if !e.Leaderless(now, v) {
		e.leaderlessSince, e.aheadSince, e.askAt, e.round = time.Time{}, time.Time{}, time.Time{}, nil
		e.reach.follow(v.Leader)
	} else if e.leaderlessSince.IsZero() {
		e.leaderlessSince = now
		e.reach.follow("")
	}
}

// Next returns how long after a Step the next Tick is due.
func (e *Election) Next(now time.Time, v View) time.Duration {
	leaderless := e.Leaderless(now, v)
	silentIn := v.Heard.Add(e.heartbeat).Sub(now) // until the leader counts as silent
	switch {
	case e.round != nil, leaderless && now.Sub(e.leaderlessSince) < eagerTime: // it asks for pre-votes, or has only just lost the leader
		return askInterval
	case leaderless:
		return max(e.askAt.Sub(now), pingInterval/4)
	case v.Leader == e.id, silentIn <= 0: // it leads, or a heartbeat may wait in raft's queue (Leaderless)
		return pingInterval / 4
	case e.reach.sentAt.IsZero(): // no ping to the leader is in flight
		return min(silentIn, e.reach.pingAt.Sub(now))
	default:
		return min(silentIn, pingInterval)
	}
}

// Leaderless reports whether the node knows no living leader: raft knows none, or the leader was
// found dead and not heard since, or it is silent.
func (e *Election) Leaderless(now time.Time, v View) bool {
	if v.Leader == e.id {
		return false
	}
	dead := e.dead.Leader == v.Leader && e.dead.Term == v.Term && v.Heard.Before(e.dead.At)
	silent := now.Sub(v.Heard) >= e.heartbeat && !v.Busy // if raft is busy, a heartbeat may wait in its queue
	return v.Leader == "" || dead || silent
}

// Dead returns the last leader that was found dead, or zero.
func (e *Election) Dead() Probe { return e.dead }

// MayStand reports whether the node may ask for pre-votes after a Step, and use those that it gets.
// This holds for raft's own pre-votes too.
//
// A node that cannot apply entries does not stand: it could not serve, and the first entry of its
// term would make its log the longest, so that it would refuse every other candidate. But its log
// may be the longest already. Then it leads for a moment, only to send what the others lack:
//
//	  0 ms  n1, the leader, sends entry 7 to n3, which is loading its keys, and dies before n2 has it
//	  2 ms  n2 asks n3 for a pre-vote. n3 refuses, as its own log is longer
//	302 ms  there is still no leader. n3 is elected, sends n2 its entries, and falls silent
//	710 ms  n2 has the same log now, and is elected
func (e *Election) MayStand(now time.Time, v View) bool {
	if now.Sub(e.grantedAt) < grantTime || e.electing(now, v) {
		return false
	}
	switch v.Fitness {
	case Fit:
		return true
	case Reluctant:
		return now.Sub(e.leaderlessSince) >= reluctantTime
	case CannotApply:
		return !e.aheadSince.IsZero() && now.Sub(e.aheadSince) >= neededTime
	}
	return false
}

// electing reports whether the election of the current term may still be under way.
func (e *Election) electing(now time.Time, v View) bool {
	return now.Sub(e.electingAt) < electionTime+electionSyncs*v.Sync
}

// noteCandidate sets aheadSince if a candidate lacks entries that this node has. Otherwise it clears it.
func (e *Election) noteCandidate(now time.Time, v View, log Position) {
	switch {
	case v.Log.compare(log) <= 0:
		e.aheadSince = time.Time{}
	case e.aheadSince.IsZero() && e.Leaderless(now, v):
		e.aheadSince = now
	}
}

// preVote decides whether a candidate gets this node's pre-vote.
func (e *Election) preVote(now time.Time, v View, c Asked) PreVote {
	if v.Term > c.Term || !e.Leaderless(now, v) || e.electing(now, v) {
		return Refused
	}
	longerLog := v.Log.compare(c.Position) > 0
	winsTie := v.Log == c.Position && e.id < c.From
	switch {
	case (longerLog || winsTie) && v.Fitness == Fit && slices.Contains(v.Voters, e.id):
		return Better // a refusal: this node will stand itself
	case longerLog:
		return Refused
	}
	e.grantedAt = now
	return Granted
}
