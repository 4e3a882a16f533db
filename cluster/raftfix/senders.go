package raftfix

import (
	"errors"
	"sync"
)

// Connection identifies one of the connections over which a peer sends commands.
type Connection struct {
	Process uint64 // a random number that the peer's process chose when it started
	Number  uint64 // counts that process's connections to this node
}

// ErrSuperseded says that the peer has made a newer connection.
var ErrSuperseded = errors.New("the peer has made another connection since")

// Senders tracks the newest connection of each peer that sends commands to this node. So an old copy
// of a command is never proposed after a newer one:
//
//	12:00:00  n2 sends a claim to n1, the leader. n1 is paused before it reads the claim
//	12:00:05  n2 has no response, and sends a copy over a new connection
//	12:00:06  n1 runs again, and responds to the copy
//	12:00:07  n1 reads the first claim. If the key was released meanwhile, this one would
//	          claim it again, and nobody would know
//
// Raft itself would apply both, because it has no client sessions (Ongaro's dissertation, 6.3).
// So only commands from a peer's newest connection are proposed. Copies that were sent to an
// earlier leader carry an earlier term, and package fsm ignores them.
type Senders struct{ byID sync.Map }

// Sender is one of the peers. Only its newest connection counts.
type Sender struct {
	mu         sync.Mutex
	newest     Connection
	lastNumber map[uint64]uint64 // the highest Connection.Number so far, by Connection.Process
}

func (s *Senders) Of(id string) *Sender {
	sender, _ := s.byID.LoadOrStore(id, &Sender{lastNumber: map[uint64]uint64{}})
	return sender.(*Sender)
}

// Open records a new connection. It returns ErrSuperseded if the same process of the peer has
// opened a later one. While a peer restarts, its old and its new process may both connect, in any
// order. That does no harm: nobody waits for the old process, and the new one connects again if it
// is cut off.
func (s *Sender) Open(c Connection) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.Number <= s.lastNumber[c.Process] {
		return ErrSuperseded
	}
	s.newest, s.lastNumber[c.Process] = c, c.Number
	return nil
}

// Propose calls propose, or returns ErrSuperseded if c is no longer the newest connection. No other
// one can be opened meanwhile.
func (s *Sender) Propose(c Connection, propose func()) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c != s.newest {
		return ErrSuperseded
	}
	propose()
	return nil
}
