package raftfix

import (
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// unreachable makes a leader send only heartbeats to a peer that does not respond. Entries and
// snapshots wait until the peer responds to one.
//
// Otherwise raft's replicateTo would send them again and again, and double its pause after each
// failure, up to 10 s. After an outage of 10 s, the peer would get no entries for up to 10 s
// more. And each try to send a snapshot copies and reads the whole store.
//
// A peer is unreachable once both a heartbeat and a message with entries or a snapshot have failed
// since its last response. While only one of the two fails, raft tries again as usual.
type unreachable struct {
	raft     func() *raft.Raft // returns nil until raft runs
	closed   <-chan struct{}
	onReturn func(raft.ServerID) // called when an unreachable peer responds, or in a new term

	mu    sync.Mutex
	peers map[raft.ServerID]outage
}

// outage says which messages to a peer have failed since its last response.
type outage struct {
	term                uint64        // in which this node, as the leader, got no response
	heartbeats, entries bool          // which of the two have failed; a snapshot counts as entries
	over                chan struct{} // closed when the peer responds, or in a new term
}

// recheckInterval is how often a message that waits for a peer checks whether this node still
// leads it.
const recheckInterval = 100 * time.Millisecond

// errWasUnreachable is the error of a message that has waited. It was not sent, as it may be
// outdated: raft makes a new one.
var errWasUnreachable = errors.New("the peer was unreachable: begin anew")

func newUnreachable(running func() *raft.Raft, closed <-chan struct{}, onReturn func(raft.ServerID)) *unreachable {
	return &unreachable{raft: running, closed: closed, onReturn: onReturn, peers: map[raft.ServerID]outage{}}
}

// note records the result of a message that this node has sent to id as the leader of a term.
// heartbeat is false for entries and snapshots. A response ends the peer's outage, and so does a
// message of a later term. A failure begins an outage, or adds to it.
func (u *unreachable) note(id raft.ServerID, term uint64, heartbeat bool, err error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	current, failing := u.peers[id]
	if failing && current.term > term {
		return // the result of an earlier term has come late
	}
	if failing && (err == nil || current.term < term) {
		close(current.over)
		delete(u.peers, id)
		if current.heartbeats && current.entries {
			u.onReturn(id)
		}
		current = outage{}
	}
	if err == nil {
		return
	}
	if current.over == nil {
		current = outage{term: term, over: make(chan struct{})}
	}
	current.heartbeats = current.heartbeats || heartbeat
	current.entries = current.entries || !heartbeat
	u.peers[id] = current
}

// outageOver returns a channel that is closed when id responds again. It is nil if id is not
// unreachable for the leader of this term.
func (u *unreachable) outageOver(id raft.ServerID, term uint64) <-chan struct{} {
	u.mu.Lock()
	defer u.mu.Unlock()
	if current := u.peers[id]; current.term == term && current.heartbeats && current.entries {
		return current.over
	}
	return nil
}

// has reports whether id is unreachable for this node, as the leader of a term.
func (u *unreachable) has(id raft.ServerID, term uint64) bool {
	return u.outageOver(id, term) != nil && u.leads(id, term)
}

// wait returns once id responds, or this node has nothing more to send to it: it no longer leads
// in that term, id was removed, or the node closes.
func (u *unreachable) wait(id raft.ServerID, term uint64) {
	for over := u.outageOver(id, term); over != nil && u.leads(id, term); over = u.outageOver(id, term) {
		select {
		case <-over:
		case <-time.After(recheckInterval):
		case <-u.closed:
			return
		}
	}
}

// leads reports whether this node is the leader of id in a term.
func (u *unreachable) leads(id raft.ServerID, term uint64) bool {
	r := u.raft()
	is := func(s raft.Server) bool { return s.ID == id }
	return r != nil && !u.deposed(term) && slices.ContainsFunc(r.GetConfiguration().Configuration().Servers, is)
}

// deposed reports whether this node no longer leads in a term.
func (u *unreachable) deposed(term uint64) bool {
	r := u.raft()
	return r != nil && (r.State() != raft.Leader || r.CurrentTerm() != term)
}
