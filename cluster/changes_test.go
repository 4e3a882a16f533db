package cluster

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/types"

	"github.com/onced/onced/cluster/raftfix"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// losing is a platform whose network loses the leader's messages for which lost is true.
type losing struct {
	Platform
	lost func(to raft.ServerID, req *raft.AppendEntriesRequest) bool
}

func (p losing) RaftTransport(layer raft.StreamLayer, log hclog.Logger) raftfix.Carrier {
	return losingCarrier{p.Platform.RaftTransport(layer, log), p}
}

type losingCarrier struct {
	raftfix.Carrier
	losing losing
}

func (c losingCarrier) AppendEntries(id raft.ServerID, addr raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if c.losing.lost(id, req) {
		return errors.New("lost")
	}
	return c.Carrier.AppendEntries(id, addr, req, resp)
}

// The leader of four voters removes a running one, and is lost when only that one has the entry.
// The two others are a quorum of the new voters, and with the removed one, of the old voters.
func TestALeaderIsElectedIfOnlyTheRemovedVoterHasItsRemoval(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var removed atomic.Value
		removed.Store(raft.ServerID(""))
		c := startCluster(t, 4, func(cfg *Config) {
			cfg.Platform = losing{directory{cfg.DataDir}, func(to raft.ServerID, req *raft.AppendEntriesRequest) bool {
				changes := slices.ContainsFunc(req.Entries, func(e *raft.Log) bool { return e.Type == raft.LogConfiguration })
				return changes && removed.Load() != raft.ServerID("") && removed.Load() != to
			}}
		})
		leader, leaving := c.leaderAndFollower()
		removed.Store(raft.ServerID(c.peers[leaving].ID))
		go c.nodes[leader].RemoveNode(within(t, time.Second), c.peers[leaving].ID)
		eventually.True(t, "the leader to store the removal", func() bool { return len(c.nodes[leader].raft.servers()) == 3 })
		time.Sleep(50 * time.Millisecond)
		c.stop(leader)
		removed.Store(raft.ServerID(""))
		works := func() error {
			_, err := c.nodes[(leader+2)%4].Begin(within(t, time.Minute), claimOf("k", "", time.Hour, fsm.OnLapse_BLOCK), 0)
			return err
		}
		if works() == nil {
			return
		}
		for i, n := range c.nodes {
			if n != nil {
				c.restart(i)
			}
		}
		afterRestart := works()
		c.start(leader)
		t.Errorf("three of four voters run, and elect nobody for a minute. After their restart: %v. With the old leader back: %v", afterRestart, works())
	})
}

// TestADamagedVoterFollowsAChangeOfNodes, with 40 MiB of entries between the damage and the change.
func TestADamagedVoterFollowsALateChangeOfNodes(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c, victim := withFlippedBit(t, 3, func(*Config) {})
		c.start(victim)
		c.awaitReady()
		_, _ = c.nodes[victim].Lookup("default", "k4")
		damaged := c.restartAfterDamage(victim)
		for k := range 80 {
			key, body := fmt.Sprint("large", k), make([]byte, 512<<10)
			rand.Read(body)
			c.complete(0, key, c.begin(0, claimOf(key, "", time.Hour, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED).Record.Fence, string(body))
		}
		c.stop(1)
		eventually.True(t, "the node to be removed", func() bool { return c.nodes[0].RemoveNode(t.Context(), c.peers[1].ID) == nil })
		c.dirs[1] = t.TempDir()
		c.tune = func(cfg *Config) { cfg.Peers, cfg.Join = nil, c.peers[0].Addr }
		c.start(1)
		eventually.True(t, "the new node to be added", func() bool { return c.nodes[0].AddNode(t.Context(), c.peers[1].ID, c.peers[1].Addr, true) == nil })
		eventually.True(t, "the new node to be ready", func() bool { return c.nodes[1].Ready() == nil })
		c.stop(0)
		if _, err := c.nodes[1].Begin(within(t, time.Minute), claimOf("new", "", time.Hour, fsm.OnLapse_BLOCK), 0); err != nil {
			t.Errorf("the damaged node has stored entry %d, but commits only %d. With it, the new node serves nothing for a minute: %v", damaged.raft.LastIndex(), damaged.raft.CommitIndex(), err)
		}
	})
}

// slowLogDisk is a log disk on which a read calls after before it returns.
type slowLogDisk struct {
	types.VFS
	after func(read []byte)
}

func (d slowLogDisk) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := d.VFS.OpenWriter(dir, name)
	return slowFile{f, d.after}, err
}

type slowFile struct {
	types.WritableFile
	after func([]byte)
}

func (f slowFile) ReadAt(b []byte, at int64) (int, error) {
	defer f.after(b)
	return f.WritableFile.ReadAt(b, at)
}

// A leader reads two uncommitted entries for a non-voter. Between the two reads it is deposed, and both are replaced.
// It sends the old first entry with the new second one, which hides the first from the leader after the next.
func TestADeposedLeaderSendsNoMixOfTwoLogs(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		const healthy, uncommitted, reading, deposed, late = 0, 1, 2, 3, 4
		var phase atomic.Int32
		var oldTerm atomic.Uint64
		read := make(chan struct{})
		tune := func(cfg *Config) {
			id := cfg.NodeID
			cfg.logOptions.FS = slowLogDisk{walfs.New(), func(b []byte) {
				at := bytes.Index(b, []byte("never-committed")) // a read begins with an entry's length, and may go beyond the entry
				if id == "n1" && phase.Load() == reading && at > 0 && at < int(binary.LittleEndian.Uint32(b[4:])) {
					<-read
				}
			}}
			cfg.Platform = losing{directory{cfg.DataDir}, func(to raft.ServerID, req *raft.AppendEntriesRequest) bool {
				switch p := phase.Load(); {
				case p == healthy:
					return false
				case p <= reading:
					return len(req.Entries) > 0
				case req.Term == oldTerm.Load():
					return to != "n4" || p != late
				}
				return to == "n4"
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
		phase.Store(late)
		close(read)
		time.Sleep(time.Second)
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
func TestALeaderThatReadsSlowlyPassesOnWhatOnlyItHas(t *testing.T) {
	t.Parallel()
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
			cfg.logOptions.FS = slowLogDisk{walfs.New(), func(b []byte) {
				if at := bytes.Index(b, []byte("only-on-n3-")); slow.Load() && at > 0 && at < int(binary.LittleEndian.Uint32(b[4:])) {
					time.Sleep(100 * time.Millisecond)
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

// Two of three founders are replaced under their ids. The new nodes get only the first entries, in which they are a quorum.
func TestTwoNewNodesWithFormerIDsDoNotElectEachOther(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var cut atomic.Bool
		join := ""
		c := startCluster(t, 3, func(cfg *Config) {
			if join != "" {
				cfg.Peers, cfg.Join = nil, join
			}
			if cfg.NodeID == "n3" {
				cfg.Platform = losing{directory{cfg.DataDir}, func(_ raft.ServerID, req *raft.AppendEntriesRequest) bool {
					return cut.Load() && (req.PrevLogEntry == 64 || req.LeaderCommitIndex == 0) // the second message, and heartbeats
				}}
			}
		})
		for range 70 { // more than one message holds
			c.read(2, "k")
		}
		for i := range 2 {
			if err := c.nodes[2].RemoveNode(t.Context(), c.peers[i].ID); err != nil {
				t.Fatal(err)
			}
			c.stop(i)
		}
		cut.Store(true)
		join = c.peers[2].Addr
		for i := range 2 {
			c.dirs[i] = t.TempDir()
			c.start(i)
			if err := c.nodes[2].AddNode(t.Context(), c.peers[i].ID, c.peers[i].Addr, false); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(5 * time.Second)
		for _, n := range c.nodes[:2] {
			if n.raft.term() != c.nodes[2].raft.term() || n.raft.leads() {
				t.Fatalf("the new nodes have held an election of their own: %s is the %v of term %d", n.cfg.NodeID, n.raft.State(), n.raft.term())
			}
		}
		cut.Store(false)
		c.awaitReady()
	})
}

// identity.json is newer than the log if the files of a running node were copied one by one.
func TestAJoinedNodeLeadsAlthoughItsRosterIsAheadOfItsLog(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := newCluster(t, 2, func(cfg *Config) { cfg.Peers = nil })
		c.start(0)
		c.awaitReady()
		c.tune = func(cfg *Config) { cfg.Peers, cfg.Join = nil, c.peers[0].Addr }
		c.start(1)
		if err := errors.Join(c.nodes[0].AddNode(t.Context(), "n2", c.peers[1].Addr, true), c.nodes[1].RemoveNode(t.Context(), "n1")); err != nil {
			t.Fatal(err)
		}
		c.stop(0)
		c.stop(1)
		path := filepath.Join(c.dirs[1], "identity.json")
		identity, err := os.ReadFile(path)
		identity = regexp.MustCompile(`"roster_index": \d+`).ReplaceAll(identity, []byte(`"roster_index": 1000`))
		if err := errors.Join(err, os.WriteFile(path, identity, 0o600)); err != nil {
			t.Fatal(err)
		}
		c.start(1)
		if _, err := c.nodes[1].Begin(within(t, 30*time.Second), claimOf("k", "", time.Hour, fsm.OnLapse_BLOCK), 0); err != nil {
			t.Errorf("the only node serves nothing: %v", err)
		}
	})
}

// n3 leads, and is lost in the middle of its own move. Only it has raft's entry with the new address, which the next leader replaces.
func TestAMoveIsRepeatedIfItsEntryIsReplaced(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var cut atomic.Bool
		c := startCluster(t, 3, func(cfg *Config) {
			cfg.Platform = losing{directory{cfg.DataDir}, func(_ raft.ServerID, req *raft.AppendEntriesRequest) bool {
				return cut.Load() && slices.ContainsFunc(req.Entries, func(e *raft.Log) bool { return e.Type == raft.LogConfiguration })
			}}
		})
		c.transferTo(2)
		time.Sleep(time.Second)
		cut.Store(true)
		leader, addr := c.nodes[2], virtual.Addr(t)
		moved := &fsm.Node{Id: "n3", RaftAddr: addr, Incarnation: leader.state.Meta().Node("n3").Incarnation, Voter: true}
		if err := leader.membership.commitNode(t.Context(), fsm.Kind_ADMIT, moved); err != nil {
			t.Fatal(err)
		}
		leader.raft.AddNonvoter("n3", raft.ServerAddress(addr), 0, 0)
		time.Sleep(50 * time.Millisecond)
		c.stop(2)
		cut.Store(false)
		c.read(0, "k")
		c.peers[2].Addr = addr
		c.start(2)
		c.awaitReady()
		time.Sleep(10 * time.Second)
		if s, _ := c.nodes[0].raft.server("n3"); string(s.Address) != addr {
			t.Errorf("raft keeps the old address of n3, so no other node can be added there")
		}
	})
}

// n4 was replaced under its id. n2 has crashed since, so its state has the former n4 until it has applied its log again.
// Just then it is asked to remove n4, and the leader is lost during that.
func TestARemovalThroughARestartedNodeIsOfTheCurrentNode(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var cut atomic.Bool
		join := ""
		c := startCluster(t, 4, func(cfg *Config) {
			if cfg.NodeID == "n4" && join != "" {
				cfg.Peers, cfg.Join = nil, join
			}
			if cfg.NodeID == "n1" {
				cfg.Platform = losing{directory{cfg.DataDir}, func(to raft.ServerID, req *raft.AppendEntriesRequest) bool {
					changes := slices.ContainsFunc(req.Entries, func(e *raft.Log) bool { return e.Type == raft.LogConfiguration })
					return cut.Load() && (changes || to == "n2" && req.LeaderCommitIndex > 0)
				}}
			}
		})
		c.transferTo(0)
		c.stop(1)
		state, flushed := filepath.Join(c.dirs[1], stateDir), filepath.Join(t.TempDir(), stateDir)
		if err := errors.Join(os.CopyFS(flushed, os.DirFS(state)), c.nodes[0].RemoveNode(t.Context(), "n4")); err != nil {
			t.Fatal(err)
		}
		c.start(1)
		c.stop(3)
		join, c.dirs[3] = c.peers[0].Addr, t.TempDir()
		c.start(3)
		if err := c.nodes[0].AddNode(t.Context(), "n4", c.peers[3].Addr, true); err != nil {
			t.Fatal(err)
		}
		c.agree()
		c.stop(1)
		if err := errors.Join(os.RemoveAll(state), os.Rename(flushed, state)); err != nil { // as after kill -9
			t.Fatal(err)
		}
		cut.Store(true)
		c.restart(1)
		time.Sleep(time.Second)
		result := make(chan error)
		go func() { result <- c.nodes[1].RemoveNode(t.Context(), "n4") }()
		for tries := 0; len(c.nodes[0].raft.servers()) == 4 && tries < 5000; tries++ {
			time.Sleep(time.Millisecond)
		}
		c.stop(0)
		if err := <-result; err != nil {
			t.Fatal(err)
		}
		if voters := c.nodes[c.leader()].raft.voters(); slices.Contains(voters, "n4") {
			t.Errorf("the removal of n4 has succeeded, and the voters are %v", voters)
		}
	})
}
