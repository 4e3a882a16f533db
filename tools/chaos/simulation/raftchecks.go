package simulation

import (
	"crypto/sha256"
	"sync"

	"github.com/hashicorp/raft"
)

// raftChecks checks Raft's promises during the run: one leader per term, one entry for each index and
// term, always after the same entry, and no other entry in the place of a committed one.
type raftChecks struct {
	world *world

	mu       sync.Mutex
	entries  map[entryID][32]byte // the SHA-256 of their data
	leaders  map[uint64]string    // by term
	term     uint64               // the latest that had a leader
	leader   string               // of that term
	installs int                  // snapshots sent
	before   map[entryID]uint64   // the term of the entry before each one that was sent
	commit   entryID              // the highest commit index that a leader has sent, and that leader's term
	toldOf   map[hostTerm]bool    // the host was sent the entry with which the leader began the term
}

type hostTerm struct {
	host string
	term uint64
}

func newRaftChecks(w *world) *raftChecks {
	return &raftChecks{
		world: w, entries: map[entryID][32]byte{}, leaders: map[uint64]string{}, before: map[entryID]uint64{}, toldOf: map[hostTerm]bool{},
	}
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
	commit, told := c.commit, c.toldOf[hostTerm{host, e.Term}]
	c.mu.Unlock()
	if e.Type == raft.LogConfiguration {
		c.world.trace.add("%s stores entry %d of term %d, with the voters %v", host, e.Index, e.Term, votersOf(e.Data))
	}
	if e.Type == raft.LogNoop && !told { // a lone voter sends no messages, so only this shows that it leads
		c.leads(host, e.Term)
	}
	if e.Index <= commit.index && e.Term > commit.term {
		c.world.violate("%s stores an entry %d of term %d, but entry %d was committed by term %d", host, e.Index, e.Term, commit.index, commit.term)
	}
	if ok && known != sum {
		c.world.violate("entry %d of term %d is another on %s than elsewhere", e.Index, e.Term, host)
	}
}

// seen checks a message between two hosts. Only a leader sends entries and snapshots.
func (c *raftChecks) seen(m message) {
	switch r := m.request.(type) {
	case *raft.AppendEntriesRequest:
		c.leads(m.from, r.Term)
		c.seenEntries(m, r)
	case *raft.InstallSnapshotRequest:
		c.leads(m.from, r.Term)
		c.mu.Lock()
		c.installs++
		c.mu.Unlock()
		c.world.named(m.from).reachInBuild("snapshot-in-build")
		c.world.trace.add("%s sends %s a snapshot up to %d", m.from, m.to, r.LastLogIndex)
	}
}

// seenEntries notes what is committed, and checks that the entries are from one log.
func (c *raftChecks) seenEntries(m message, r *raft.AppendEntriesRequest) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.LeaderCommitIndex > c.commit.index {
		c.commit = entryID{r.LeaderCommitIndex, r.Term}
	}
	before := r.PrevLogTerm
	for _, e := range r.Entries {
		at := entryID{e.Index, e.Term}
		if known, ok := c.before[at]; ok && known != before || e.Term > r.Term {
			c.world.violate("%s sends a mix of two logs in term %d, at entry %d of term %d", m.from, r.Term, e.Index, e.Term)
		}
		c.before[at], before = before, e.Term
		if e.Type == raft.LogNoop {
			c.toldOf[hostTerm{m.to, e.Term}] = true
		}
	}
}

// leads notes that a host acts as the leader of a term.
func (c *raftChecks) leads(host string, term uint64) {
	c.mu.Lock()
	known, ok := c.leaders[term]
	if !ok {
		c.leaders[term] = host
	}
	newer := term > c.term
	if newer {
		c.term, c.leader = term, host
	}
	c.mu.Unlock()
	if newer {
		c.world.trace.add("%s leads in term %d", host, term)
	}
	if ok && known != host {
		c.world.violate("both %s and %s lead in term %d", known, host, term)
	}
}

// leading returns the host that became leader last.
func (c *raftChecks) leading() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.leader
}
