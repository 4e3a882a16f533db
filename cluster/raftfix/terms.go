package raftfix

import (
	"encoding/binary"
	"fmt"
	"maps"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/logstore"
)

// StableStore keeps raft's term and vote.
type StableStore interface {
	// Get returns the value of a key. For a missing one, the text of the error is "not found".
	Get(key []byte) ([]byte, error)
	// SetAll sets these keys, in one commit if possible (logstore.Stable). A crash never leaves the
	// term of a vote without its candidate.
	SetAll(values map[string][]byte) error
}

// Terms wraps a StableStore to make elections faster. It writes a vote in one commit instead of three.
//
// Raft writes a vote as three keys, one after the other. Terms holds the first two back:
//
//	SetUint64(CurrentTerm, 5)    held back
//	SetUint64(LastVoteTerm, 5)   held back
//	Set(LastVoteCand, n2)        all three are written
//
// An election waits for two votes, the candidate's and then a peer's. If a commit takes 4 ms (two
// syncs), that is 8 ms instead of 24 ms. Two rules keep this safe:
//
//   - The term of a vote is never on disk without its candidate. Otherwise a node that voted for n1
//     in term 4 could believe after a crash that it did so in term 5.
//   - A term is on disk before a peer learns of it, and before an entry is stored in it. So Flush
//     is called before this node asks for a vote or responds to such a request, and before raft gets a
//     message from a peer (filter.pass). Guard checks the rule for entries.
type Terms struct {
	StableStore
	raft func() *raft.Raft

	mu    channelMutex
	asked bool              // a peer has asked for this node's vote, and raft has not responded yet
	held  map[string][]byte // not on disk yet

	heldTerm   atomic.Uint64 // raft's current term while it is in held, and otherwise 0
	storedTerm atomic.Uint64 // the last term that was written to disk, or 0 if none was since the start
}

// channelMutex is locked while it is full. The simulation (tools/chaos) cannot advance its clock
// while a goroutine waits for a sync.Mutex, and this one is held during writes.
type channelMutex chan struct{}

func (m channelMutex) Lock()   { m <- struct{}{} }
func (m channelMutex) Unlock() { <-m }

// Raft's names for its term and the parts of a vote.
const (
	currentTerm   = "CurrentTerm"
	voteTerm      = "LastVoteTerm"
	voteCandidate = "LastVoteCand"
)

// NewTerms returns a Terms that writes to s. r returns nil until raft runs.
func NewTerms(s StableStore, r func() *raft.Raft) *Terms {
	return &Terms{StableStore: s, raft: r, mu: make(channelMutex, 1), held: map[string][]byte{}}
}

// SetUint64 implements raft.StableStore. It holds the number back if raft is about to vote, for a
// peer or for itself. Before raft runs it holds nothing back, even if a peer has already asked.
//
// It skips a term that is on disk already. Raft sets its term again whenever a candidate hears from its
// leader, and responds to no heartbeat meanwhile. With syncs of 200 ms that would take 400 ms, and a leader
// that needs this node for its quorum steps down after 300 ms.
func (t *Terms) SetUint64(key []byte, value uint64) error {
	if string(key) == currentTerm && value != 0 && value == t.storedTerm.Load() {
		return nil
	}
	r := t.raft()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.held[string(key)] = binary.BigEndian.AppendUint64(nil, value)
	if string(key) == currentTerm {
		t.heldTerm.Store(value)
	}
	if aboutToVote := r != nil && (t.asked || r.State() == raft.Candidate); aboutToVote {
		return nil
	}
	return t.flushLocked()
}

// Set implements raft.StableStore. Raft calls it only for the candidate, so the vote is complete.
func (t *Terms) Set(key, value []byte) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.held[string(key)] = value
	return t.flushLocked()
}

func (t *Terms) GetUint64(key []byte) (uint64, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	value, ok := t.held[string(key)]
	if !ok {
		var err error
		if value, err = t.Get(key); err != nil {
			return 0, err
		}
	}
	return binary.BigEndian.Uint64(value), nil
}

func (t *Terms) setAsked(asked bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.asked = asked
}

// Flush writes what is held back, but no term of a vote without its candidate.
func (t *Terms) Flush() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.flushLocked()
}

func (t *Terms) flushLocked() error {
	ready := maps.Clone(t.held)
	if _, voted := ready[voteCandidate]; !voted {
		delete(ready, voteTerm) // raft sets the candidate next
	}
	if len(ready) == 0 {
		return nil
	}
	if err := t.SetAll(ready); err != nil {
		return err
	}
	for key := range ready {
		delete(t.held, key)
	}
	if term, ok := ready[currentTerm]; ok {
		t.storedTerm.Store(binary.BigEndian.Uint64(term))
	}
	t.heldTerm.Store(0)
	return nil
}

// Guard wraps the log for raft. While raft's term is held back, storing an entry is a bug: the log
// refuses it, and passes the error to fail. Suppose it stored an entry of term 5 while the disk says
// term 4. After a crash, this node would let the leader of term 4 delete it, even if it was committed.
func (t *Terms) Guard(log *logstore.Store, fail func(error)) raft.LogStore {
	return guardedLog{log, t, fail}
}

type guardedLog struct {
	*logstore.Store
	terms *Terms
	fail  func(error)
}

func (g guardedLog) StoreLog(entry *raft.Log) error { return g.StoreLogs([]*raft.Log{entry}) }

func (g guardedLog) StoreLogs(entries []*raft.Log) error {
	if term := g.terms.heldTerm.Load(); term != 0 {
		err := fmt.Errorf("refused to store entries in term %d, which is not on disk: this is a bug in onced, and nothing was lost. Start the node again", term)
		g.fail(err)
		return err
	}
	return g.Store.StoreLogs(entries)
}
