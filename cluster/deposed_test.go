package cluster

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/types"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// readHookDisk is a log disk on which a read calls after before it returns.
type readHookDisk struct {
	types.VFS
	after func(read []byte)
}

func (d readHookDisk) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := d.VFS.OpenWriter(dir, name)
	return readHookFile{f, d.after}, err
}

type readHookFile struct {
	types.WritableFile
	after func([]byte)
}

func (f readHookFile) ReadAt(b []byte, at int64) (int, error) {
	defer f.after(b)
	return f.WritableFile.ReadAt(b, at)
}

// termHookDisk is a platform on which a write of the term or the vote first calls before.
type termHookDisk struct {
	Platform
	before func()
}

func (d termHookDisk) Stable() (StableStore, error) {
	s, err := d.Platform.Stable()
	return termHookStore{s, d.before}, err
}

type termHookStore struct {
	StableStore
	before func()
}

func (s termHookStore) SetAll(values map[string][]byte) error {
	s.before()
	return s.StableStore.SetAll(values)
}

// A leader reads two uncommitted entries for a non-voter. Between the two reads it is deposed, and both are replaced.
// It sends the old first entry with the new second one, which hides the first from the leader after the next.
func TestAFormerLeaderSendsNoMixOfTwoLogs(t *testing.T) {
	t.Parallel()
	sendsNoMixOfTwoLogs(t, false)
}

// Here the read ends after raft has set the later term a second time, as it does when a candidate hears from its leader.
func TestAFormerLeaderSendsNoMixOfTwoLogsAfterItWasACandidate(t *testing.T) {
	t.Parallel()
	sendsNoMixOfTwoLogs(t, true)
}

func sendsNoMixOfTwoLogs(t *testing.T, wasCandidate bool) {
	virtual.Test(t, func(t *testing.T) {
		const healthy, uncommitted, reading, deposed, cutOff, late = 0, 1, 2, 3, 4, 5
		var phase atomic.Int32
		var oldTerm atomic.Uint64
		var sentLate atomic.Bool
		read := make(chan struct{})
		tune := func(cfg *Config) {
			id := cfg.NodeID
			cfg.logOptions.FS = readHookDisk{walfs.New(), func(b []byte) {
				at := bytes.Index(b, []byte("never-committed")) // a read begins with an entry's length, and may go beyond the entry
				if id == "n1" && phase.Load() == reading && at > 0 && at < int(binary.LittleEndian.Uint32(b[4:])) {
					<-read
				}
			}}
			cfg.Platform = dropping{onDisk(cfg.DataDir), func(to raft.ServerID, req *raft.AppendEntriesRequest) bool {
				switch p := phase.Load(); {
				case p == healthy:
					return false
				case p <= reading:
					return len(req.Entries) > 0
				case req.Term != oldTerm.Load():
					return to == "n4" || to == "n1" && p == cutOff
				case to == "n4" && p == late && len(req.Entries) > 0:
					sentLate.Store(true)
					return false
				}
				return true
			}}
		}
		c := startCluster(t, 3, tune)
		cfg := c.config(0)
		cfg.NodeID, cfg.DataDir, cfg.RaftAddr, cfg.Peers, cfg.Join = "n4", t.TempDir(), virtual.Addr(t), nil, c.peers[0].Addr
		tune(&cfg)
		learner, err := openNode(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer learner.Close()
		if err := c.nodes[0].AddNode(t.Context(), "n4", cfg.RaftAddr, false); err != nil {
			t.Fatal(err)
		}
		c.transferTo(0)
		time.Sleep(time.Second)
		old := c.nodes[0]
		oldTerm.Store(old.raft.term())

		phase.Store(uncommitted)
		go old.Begin(within(t, 100*time.Millisecond), claimOf("never-committed", "", time.Hour, fsm.OnLapse_BLOCK), 0)
		time.Sleep(time.Millisecond)
		old.raft.AddNonvoter("n4", raft.ServerAddress(cfg.RaftAddr), 0, 0) // a change of nodes is the second entry
		time.Sleep(200 * time.Millisecond)
		_ = old.storage.logs.DeleteRange(0, 0) // like every trimming of the log, it empties the cache
		phase.Store(reading)
		time.Sleep(time.Second)
		phase.Store(deposed)
		c.nodes[1].raft.trans.Stand(oldTerm.Load()) // as if n2 had missed the leader
		time.Sleep(3 * time.Second)
		if wasCandidate {
			phase.Store(cutOff)
			eventually.True(t, "n1 to be a candidate", func() bool { return old.raft.State() == raft.Candidate })
		}
		phase.Store(late)
		eventually.True(t, "n1 to follow", func() bool { return old.raft.State() == raft.Follower })
		close(read)
		time.Sleep(2 * time.Second)
		if sentLate.Load() { // a node of this release would refuse them (checkSendable), but one of 0.14.0 would not
			t.Error("n1 has sent entries in its former term")
		}
		c.transferTo(3 - c.leader())
		phase.Store(healthy)
		c.read(1, "k")
		time.Sleep(15 * time.Second)
		there, _ := learner.Lookup("default", "never-committed")
		if there != nil && c.read(1, "never-committed") == nil {
			t.Errorf("the non-voter has applied a claim that was never committed, and its readiness error is %v", learner.Ready())
		}
	})
}

// Only n3 has the last entries, and it is still loading its keys. It reads them so slowly that it steps down before it can send them.
func TestALeaderThatReadsSlowlyPassesOnItsLastEntries(t *testing.T) {
	t.Parallel()
	passesOnItsLastEntries(t, 100*time.Millisecond, 0)
}

// Here n3 has the entries ready only when it stands for election again, and is still writing its own vote.
func TestAFormerLeaderPassesOnItsLastEntriesWhileItWritesItsNextTerm(t *testing.T) {
	t.Parallel()
	passesOnItsLastEntries(t, 200*time.Millisecond, 300*time.Millisecond)
}

func passesOnItsLastEntries(t *testing.T, readEntry, writeVote time.Duration) {
	virtual.Test(t, func(t *testing.T) {
		var loaded chan struct{}
		c := withSlowNode(t, &loaded)
		for i := range c.nodes {
			c.stop(i)
		}
		for k := range 4 {
			c.store(2, func(term uint64) raft.Log {
				claim := claimOf(fmt.Sprint("only-on-n3-", k), "", time.Minute, fsm.OnLapse_RETRY)
				claim.RequestId, claim.Term = fmt.Appendf(nil, "%016d", k), term
				b, err := claim.MarshalVT()
				if err != nil {
					t.Fatal(err)
				}
				return raft.Log{Type: raft.LogCommand, Data: fsm.EncodeEntry(time.Now().UnixMilli(), [][]byte{b})}
			})
		}
		c.start(1)
		loaded = make(chan struct{})
		defer close(loaded)
		var slow atomic.Bool
		tune := c.tune
		c.tune = func(cfg *Config) {
			tune(cfg)
			cfg.logOptions.FS = readHookDisk{walfs.New(), func(b []byte) {
				if at := bytes.Index(b, []byte("only-on-n3-")); slow.Load() && at > 0 && at < int(binary.LittleEndian.Uint32(b[4:])) {
					time.Sleep(readEntry)
				}
			}}
			cfg.Platform = termHookDisk{cfg.Platform, func() {
				if slow.Load() {
					time.Sleep(writeVote)
				}
			}}
		}
		c.start(2)
		time.Sleep(100 * time.Millisecond)
		slow.Store(true)
		defer slow.Store(false)
		if _, err := c.nodes[1].Begin(within(t, 30*time.Second), claimOf("k", "", time.Hour, fsm.OnLapse_BLOCK), 0); err != nil {
			t.Errorf("two of three nodes run, and serve nothing after %d terms: %v", c.nodes[2].raft.term(), err)
		}
	})
}
