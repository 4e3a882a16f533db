package raftfix

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// Raft stores entries on its main loop, and heartbeats wait for that loop, because their fast path
// is off (SetHeartbeatHandler). A leader steps down after 300 ms without a response from a quorum.
// So if a disk takes 350 ms to sync, every entry would cost an election. Instead the filter, through
// which all messages of peers reach raft, responds to heartbeats while raft stores entries:
//
//	  0 ms  raft begins to store entry 7 of n1, the leader of term 5
//	 60 ms  a heartbeat of n1 in term 5 arrives, and raft does not take it
//	 70 ms  the filter responds to it, as raft would have
//	350 ms  raft has stored entry 7, and responds to that
//
// It does so only for the leader and term that raft already has. Such a heartbeat changes nothing
// in raft but the time of the last contact, and its response vouches for no entry.
const (
	// busyInterval is how often the filter looks for heartbeats while raft takes no message.
	busyInterval = 10 * time.Millisecond
	// maxStoring is how long the filter does so during one write. After that the disk counts as hung,
	// and the leader must not rely on this node. With syncs of 2 s, a write that begins a new file
	// takes 6 s.
	maxStoring = 8 * time.Second
)

// offer waits until raft takes rpc, and responds to heartbeats meanwhile. rpc may be one of them.
func (f *filter) offer(rpc raft.RPC) bool {
	select {
	case f.passed <- rpc:
		return true
	default:
	}
	f.raftBusy.Store(true)
	defer f.raftBusy.Store(false)
	busy := time.NewTicker(busyInterval)
	defer busy.Stop()
	for {
		select {
		case f.passed <- rpc:
			return true
		case <-busy.C:
			if f.respondToHeartbeat(rpc) {
				return true
			}
			f.respondToWaitingHeartbeats()
		case <-f.closed:
			return false
		}
	}
}

// respondToWaitingHeartbeats responds to the heartbeats that wait behind another message, such as the
// request of a candidate. The other messages keep their order in f.waiting.
func (f *filter) respondToWaitingHeartbeats() {
	for f.storing() {
		select {
		case rpc := <-f.from:
			f.waiting = append(f.waiting, rpc)
		default:
			f.waiting = slices.DeleteFunc(f.waiting, f.respondToHeartbeat)
			return
		}
	}
}

// respondToHeartbeat responds to rpc if it is a heartbeat of the leader whose entries raft is storing, and
// reports whether it did.
func (f *filter) respondToHeartbeat(rpc raft.RPC) bool {
	sent, ok := rpc.Command.(*raft.AppendEntriesRequest)
	if !ok || !isHeartbeat(sent) || !f.storing() {
		return false
	}
	r := f.node.Raft()
	if r == nil {
		return false
	}
	if _, leader := r.LeaderWithID(); leader == "" || string(leader) != string(sent.ID) || r.CurrentTerm() != sent.Term {
		return false
	}
	f.respondedAt.Store(new(time.Now()))
	rpc.Respond(&raft.AppendEntriesResponse{RPCHeader: fromNobody, Term: sent.Term, LastLog: r.LastIndex(), Success: true}, nil)
	return true
}

// storing reports whether raft is writing entries, and the disk does not count as hung yet.
func (f *filter) storing() bool {
	took := f.node.Log.Stalled()
	return took > 0 && took <= maxStoring
}

// Heard returns when this node last heard a leader, or voted. Raft must run.
func (t *Transport) Heard() time.Time {
	heard := t.node.Raft().LastContact()
	if at := t.filter.respondedAt.Load(); at != nil && at.After(heard) {
		return *at
	}
	return heard
}
