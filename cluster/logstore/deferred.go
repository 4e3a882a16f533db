package logstore

import (
	"cmp"
	"errors"
	"math"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// deferred lets the leader write an entry to its own disk while it sends the entry to the others
// (Ongaro, "Consensus: Bridging Theory and Practice", 10.2.1). If a disk takes 2 ms and the network
// 1 ms, the entry is committed after 3 ms (send, the follower writes) instead of 5 ms (the leader
// writes, send, the follower writes).
//
// Raft counts the leader's copy as soon as StoreLogs returns, when it may not be on disk
// yet. So raft may commit an entry that only one follower has stored. Until the leader
// has stored it too, the entry must have no effect:
//
//   - It is not applied: see Await.
//   - No peer learns that it is committed: see DurableCommit.
//   - Messages of peers wait before they reach raft: see WaitDurable. Otherwise raft's response could
//     tell a peer that this node has stored the entry.
//
// One append is deferred at a time. Whatever else changes the log waits for it.
type deferred struct {
	inFlight atomic.Pointer[pendingAppend] // nil: none
	running  sync.WaitGroup
}

// pendingAppend is an append that is in progress, or has failed. A failed one stays in
// deferred.inFlight, so that its entries never count.
type pendingAppend struct {
	logs []*raft.Log
	done chan struct{}
	err  error // set before done is closed
}

func (p *pendingAppend) first() uint64 { return p.logs[0].Index }
func (p *pendingAppend) last() uint64  { return p.logs[len(p.logs)-1].Index }

// mayDefer reports whether logs are new commands of this node as the leader. Two kinds are not deferred:
//   - Entries received from a leader. They have Extensions, where its StoreLogs put their checksum.
//   - Raft's own entries, such as configurations. They take effect inside raft, which cannot call Await.
func mayDefer(logs []*raft.Log) bool {
	for _, log := range logs {
		if log.Type != raft.LogCommand || len(log.Extensions) != 0 {
			return false
		}
	}
	return len(logs) > 0
}

// get copies the entry at index to log, if it is part of the pending append.
func (d *deferred) get(index uint64, log *raft.Log) bool {
	p := d.inFlight.Load()
	if p == nil || index < p.first() || index > p.last() {
		return false
	}
	*log = *p.logs[index-p.first()]
	return true
}

// appendInBackground starts to append logs, and returns. The caller must call awaitAppend first.
func (s *Store) appendInBackground(logs []*raft.Log) {
	p := &pendingAppend{logs: logs, done: make(chan struct{})}
	s.deferred.inFlight.Store(p)
	s.deferred.running.Go(func() {
		if p.err = s.append(logs); p.err == nil {
			s.deferred.inFlight.Store(nil)
		}
		close(p.done)
	})
}

var errStopped = errors.New("stopped while an entry was not on disk yet")

// Await returns once the entry at index is on disk. No entry may be applied before. The error is
// errStopped if stop is closed first. Any other error means that the write has failed, and the
// entry must never be applied.
func (s *Store) Await(index uint64, stop <-chan struct{}) error {
	p := s.deferred.inFlight.Load()
	if p == nil || index < p.first() {
		return nil
	}
	select {
	case <-p.done:
		return p.err
	case <-stop:
		return errStopped
	}
}

// WaitDurable returns once the whole log is on disk, or when stop is closed. After a failed
// write, only stop ends the wait.
func (s *Store) WaitDurable(stop <-chan struct{}) {
	if s.Await(math.MaxUint64, stop) != nil {
		<-stop
	}
}

// DurableCommit returns the commit index that peers may learn. commit is raft's own, and may
// include entries that are not on disk yet.
func (s *Store) DurableCommit(commit uint64) uint64 {
	if p := s.deferred.inFlight.Load(); p != nil && p.first() <= commit {
		return p.first() - 1
	}
	return commit
}

// awaitAppend waits for the pending append. It returns an error if the log has failed, and must
// not be written to any more.
func (s *Store) awaitAppend() error { return cmp.Or(s.Await(math.MaxUint64, nil), s.Err()) }
