package simulation

import (
	"crypto/sha256"
	"sync"

	"github.com/hashicorp/raft"
)

// raftChecks checks two promises of Raft during the run: one leader per term, and one entry for
// each index and term.
type raftChecks struct {
	world *world

	mu       sync.Mutex
	entries  map[entryID][32]byte // the SHA-256 of their data
	leaders  map[uint64]string    // by term
	term     uint64               // the latest that had a leader
	leader   string               // of that term
	installs int                  // snapshots sent
}

// entryID identifies a log entry. Raft promises that no two entries have the same index and term.
type entryID struct{ index, term uint64 }

// stored checks an entry that a host writes to its log.
func (c *raftChecks) stored(host string, e *raft.Log) {
	sum := sha256.Sum256(e.Data)
	at := entryID{e.Index, e.Term}
	c.mu.Lock()
	known, ok := c.entries[at]
	c.entries[at] = sum
	c.mu.Unlock()
	if ok && known != sum {
		c.world.violate("entry %d of term %d is another on %s than elsewhere", e.Index, e.Term, host)
	}
}

// seen checks a message between two hosts. Only a leader sends entries and snapshots.
func (c *raftChecks) seen(m message) {
	var term uint64
	switch r := m.request.(type) {
	case *raft.AppendEntriesRequest:
		term = r.Term
	case *raft.InstallSnapshotRequest:
		term = r.Term
		c.mu.Lock()
		c.installs++
		c.mu.Unlock()
		c.world.trace.add("%s sends %s a snapshot up to %d", m.from, m.to, r.LastLogIndex)
	default:
		return
	}
	c.mu.Lock()
	known, ok := c.leaders[term]
	if !ok {
		c.leaders[term] = m.from
	}
	newer := term > c.term
	if newer {
		c.term, c.leader = term, m.from
	}
	c.mu.Unlock()
	if newer {
		c.world.trace.add("%s leads in term %d", m.from, term)
	}
	if ok && known != m.from {
		c.world.violate("both %s and %s lead in term %d", known, m.from, term)
	}
}

// leading returns the host that became leader last.
func (c *raftChecks) leading() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.leader
}
