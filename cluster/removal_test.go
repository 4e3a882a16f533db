package cluster

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/datadir"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// thinNetwork writes 128 KiB a second to the address in narrow.
type thinNetwork struct {
	virtualNetwork
	narrow *atomic.Value
}

func (n thinNetwork) Dial() func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := virtual.Dial(ctx, addr)
		if err != nil || n.narrow.Load() != addr {
			return conn, err
		}
		return thinConn{conn}, nil
	}
}

type thinConn struct{ net.Conn }

func (c thinConn) Write(b []byte) (int, error) {
	time.Sleep(time.Duration(len(b)) * time.Second / (128 << 10))
	return c.Conn.Write(b)
}

// n3 has just returned, and needs a snapshot that takes half a minute. n2 is removed, as for a damaged store.
func TestNoRemovalWhileTheQuorumLacksTheLog(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var narrow atomic.Value
		c := startCluster(t, 3, func(cfg *Config) {
			cfg.Platform = thinNetwork{virtualNetwork{onDisk(cfg.DataDir)}, &narrow}
			cfg.SnapshotEntries, cfg.TrailingLogs, cfg.SnapshotInterval = 4, 1, time.Second
		})
		c.transferTo(0)
		c.stop(2)
		for k := range 8 {
			key, body := fmt.Sprint("large", k), make([]byte, 512<<10)
			rand.Read(body)
			c.complete(0, key, c.begin(0, claimOf(key, "", time.Hour, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED).Record.Fence, string(body))
		}
		time.Sleep(10 * time.Second)
		narrow.Store(c.peers[2].Addr)
		c.start(2)
		time.Sleep(2 * time.Second)
		c.read(0, "k")
		removal := make(chan error, 1)
		go func() { removal <- c.nodes[0].RemoveNode(t.Context(), "n2") }()
		time.Sleep(100 * time.Millisecond)
		began := time.Now()
		c.begin(0, claimOf("new", "", time.Hour, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED)
		if took := time.Since(began); took > 5*time.Second {
			t.Errorf("the removal was not refused, and nothing was committed for %v. Its result: %v", took.Round(time.Second), <-removal)
			return
		}
		if err := <-removal; !errors.Is(err, ErrConflict) || !strings.Contains(err.Error(), "n3 has not caught up: keep n2 running") {
			t.Errorf("the removal: %v", err)
		}
		c.awaitReady()
		if err := c.nodes[0].RemoveNode(t.Context(), "n2"); err != nil {
			t.Fatal(err)
		}
		c.stop(1)
	})
}

// The quorum needs the leader's vote. An election would stop writes, for seconds if a disk is slow, and change nothing.
func TestALeaderThatCannotBeSparedRefusesItsRemovalWithoutAnElection(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ voters, lost, through int }{{3, 1, 0}, {3, 1, 1}, {5, 2, 1}} {
		virtual.Run(t, fmt.Sprintf("%+v", c), func(t *testing.T) {
			cluster := startCluster(t, c.voters, nil)
			cluster.transferTo(0)
			cluster.agree()
			for i := range c.lost {
				cluster.stop(c.voters - 1 - i)
			}
			term := cluster.nodes[0].raft.CurrentTerm()
			err := cluster.nodes[c.through].RemoveNode(t.Context(), "n1")
			if !errors.Is(err, ErrConflict) || !strings.Contains(err.Error(), "without n1 there is no quorum") {
				t.Errorf("the removal: %v", err)
			}
			if now := cluster.nodes[0].raft.CurrentTerm(); now != term {
				t.Errorf("the term was %d, and is %d", term, now)
			}
			cluster.begin(0, claimOf("new", "", time.Hour, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED)
		})
	}
}

// Without the leader, the voters that respond are still a quorum.
func TestALeaderThatCanBeSparedIsRemoved(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ voters, lost int }{{2, 0}, {4, 1}, {5, 1}} {
		virtual.Run(t, fmt.Sprintf("%+v", c), func(t *testing.T) {
			cluster := startCluster(t, c.voters, nil)
			cluster.transferTo(0)
			cluster.agree()
			for i := range c.lost {
				cluster.stop(c.voters - 1 - i)
			}
			if err := cluster.nodes[0].RemoveNode(t.Context(), "n1"); err != nil {
				t.Fatal(err)
			}
			cluster.stop(0)
			cluster.begin(1, claimOf("new", "", time.Hour, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED)
		})
	}
}

// n3 applies nothing while it loads its keys, but it has the log, so the cluster commits without n2.
func TestANodeThatLoadsItsKeysHoldsUpNoRemoval(t *testing.T) {
	t.Parallel()
	for _, n2 := range []string{"lost", "running"} {
		virtual.Run(t, n2, func(t *testing.T) {
			var loaded chan struct{}
			c := withSlowNode(t, &loaded)
			c.transferTo(0)
			c.stop(2)
			loaded = make(chan struct{})
			defer close(loaded)
			c.start(2)
			if n2 == "lost" {
				c.stop(1)
			}
			c.read(0, "k")
			if err := c.nodes[0].RemoveNode(t.Context(), "n2"); err != nil {
				t.Fatalf("n2 is %s, and n3 loads its keys: %v", n2, err)
			}
			c.stop(1)
			c.begin(0, claimOf("new", "", time.Hour, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED)
		})
	}
}

// The leader of four voters removes a running one, and is lost when only that one has the entry.
// The two others are a quorum of the new voters, and with the removed one, of the old voters.
func TestALeaderIsElectedAfterAnUnfinishedRemovalOfARunningVoter(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var removed atomic.Value
		removed.Store(raft.ServerID(""))
		c := startCluster(t, 4, func(cfg *Config) {
			cfg.Platform = dropping{onDisk(cfg.DataDir), func(to raft.ServerID, req *raft.AppendEntriesRequest) bool {
				return changesNodes(req) && removed.Load() != raft.ServerID("") && removed.Load() != to
			}}
		})
		leader, leaving := c.leaderAndFollower()
		removed.Store(raft.ServerID(c.peers[leaving].ID))
		go c.nodes[leader].RemoveNode(within(t, time.Second), c.peers[leaving].ID)
		eventually.True(t, "the leader to store the removal", func() bool { return len(c.nodes[leader].raft.servers()) == 3 })
		time.Sleep(50 * time.Millisecond)
		c.stop(leader)
		removed.Store(raft.ServerID(""))
		if _, err := c.nodes[(leader+2)%4].Begin(within(t, time.Minute), claimOf("k", "", time.Hour, fsm.OnLapse_BLOCK), 0); err != nil {
			t.Errorf("three of four voters run, and serve nothing for a minute: %v", err)
		}
	})
}

// n4 was replaced under its id. n2 has crashed since, so its state has the former n4 until it has applied its log again.
// Just then it is asked to remove n4, and the leader is lost during that.
func TestARemovalThroughARestartedNodeNamesTheCurrentNode(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var cut atomic.Bool
		join := ""
		c := startCluster(t, 4, func(cfg *Config) {
			if cfg.NodeID == "n4" && join != "" {
				cfg.Peers, cfg.Join = nil, join
			}
			if cfg.NodeID == "n1" {
				cfg.Platform = dropping{onDisk(cfg.DataDir), func(to raft.ServerID, req *raft.AppendEntriesRequest) bool {
					return cut.Load() && (changesNodes(req) || to == "n2" && req.LeaderCommitIndex > 0)
				}}
			}
		})
		c.transferTo(0)
		c.stop(1)
		state, flushed := filepath.Join(c.dirs[1], datadir.StateDir), filepath.Join(t.TempDir(), datadir.StateDir)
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
		halfClosed := WithCaller(t.Context(), func() bool { return true }) // so n2 confirms only the n4 that it knows
		go func() { result <- c.nodes[1].RemoveNode(halfClosed, "n4") }()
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

// withCutOffN3 starts three nodes with n1 as the leader, and sets cut. While cut is true, n3 gets heartbeats, but no entries or snapshots.
func withCutOffN3(t *testing.T, cut *atomic.Bool, tune func(*Config)) *testCluster {
	c := startCluster(t, 3, func(cfg *Config) {
		cfg.Platform = withoutSnapshots{dropping{onDisk(cfg.DataDir), func(to raft.ServerID, req *raft.AppendEntriesRequest) bool {
			return to == "n3" && cut.Load() && len(req.Entries) > 0
		}}, cut}
		tune(cfg)
	})
	c.transferTo(0)
	c.agree()
	cut.Store(true)
	return c
}

// n3 has fallen behind only seconds ago, so it is still ready. But the leader has trimmed its log since.
func TestNoRemovalWhileAReadyVoterOfTheQuorumNeedsASnapshot(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var cut atomic.Bool
		c := withCutOffN3(t, &cut, func(cfg *Config) { cfg.SnapshotEntries, cfg.TrailingLogs, cfg.SnapshotInterval = 4, 1, time.Second })
		for range 8 {
			c.read(0, "k")
		}
		eventually.True(t, "the log to be trimmed", func() bool {
			first, _ := c.nodes[0].storage.logs.FirstIndex()
			return first > c.nodes[2].raft.LastIndex()+1
		})
		err := c.nodes[0].RemoveNode(t.Context(), "n2")
		if notReady := c.nodes[2].Ready(); !errors.Is(err, ErrConflict) || notReady != nil {
			t.Errorf("the removal: %v. The readiness of n3: %v", err, notReady)
		}
		cut.Store(false)
	})
}

// The leader's log begins with the first entry that n3 lacks. Raft also needs the entry before it, so it sends a snapshot.
func TestNoRemovalWhileTheLogOfAVoterEndsJustBeforeTheLeaders(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var cut atomic.Bool
		c := withCutOffN3(t, &cut, func(*Config) {})
		c.read(0, "k")
		time.Sleep(100 * time.Millisecond) // n3 stores what was under way
		leader := c.nodes[0]
		if err := errors.Join(leader.raft.Snapshot().Error(), leader.storage.logs.DeleteRange(1, c.nodes[2].raft.LastIndex())); err != nil {
			t.Fatal(err)
		}
		if err := leader.RemoveNode(t.Context(), "n2"); !errors.Is(err, ErrConflict) {
			t.Errorf("the removal: %v", err)
		}
		cut.Store(false)
	})
}

// n3 needs no snapshot, as the leader has its whole log. But it has stored nothing for so long that it is not ready.
func TestNoRemovalWhileAVoterOfTheQuorumIsNotReadyAndLacksEntries(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var cut atomic.Bool
		c := withCutOffN3(t, &cut, func(*Config) {})
		c.read(0, "k")
		eventually.True(t, "n3 not to be ready", func() bool { return c.nodes[2].Ready() != nil })
		if first, _ := c.nodes[0].storage.logs.FirstIndex(); first > c.nodes[2].raft.LastIndex() {
			t.Fatalf("n3 needs a snapshot, as the leader's log begins at entry %d", first)
		}
		if err := c.nodes[0].RemoveNode(t.Context(), "n2"); !errors.Is(err, ErrConflict) || !strings.Contains(err.Error(), "n3 has not caught up") {
			t.Errorf("the removal: %v", err)
		}
		cut.Store(false)
	})
}

// n3 is ready, and lacks only the last entries. If its write ends after 3 s, the quorum can count on it.
func TestARemovalWaitsForASlowDiskButNotForOneThatHangs(t *testing.T) {
	t.Parallel()
	for write, want := range map[time.Duration]error{3 * time.Second: nil, time.Hour: ErrConflict} {
		virtual.Run(t, write.String(), func(t *testing.T) {
			disks := hangingDisks(3)
			c := startCluster(t, 3, func(cfg *Config) { cfg.logOptions.FS = disks[cfg.NodeID] })
			c.transferTo(0)
			c.agree()
			disks["n3"].freeze(t)
			defer time.AfterFunc(write, disks["n3"].thaw).Stop()
			if err := c.nodes[0].RemoveNode(within(t, 8*time.Second), "n2"); !errors.Is(err, want) {
				t.Fatalf("the removal: %v, want %v", err, want)
			}
			c.begin(0, claimOf("new", "", time.Hour, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED)
			c.stop(1)
		})
	}
}

// lateRemovals is a network in which requests to remove a node wait until arrive is closed.
type lateRemovals struct {
	virtualNetwork
	arrive chan struct{}
}

func (n lateRemovals) Dial() func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := virtual.Dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		return lateRemovalsConn{conn, n.arrive}, nil
	}
}

type lateRemovalsConn struct {
	net.Conn
	arrive chan struct{}
}

func (c lateRemovalsConn) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte(`"op":"remove"`)) {
		<-c.arrive
	}
	return c.Conn.Write(b)
}

// A removal through n2 is held up. Meanwhile n3 is removed through n1, and a new n3 is added. Then the first request arrives.
func TestALateRemovalSparesANewNodeUnlessItsCallerWaits(t *testing.T) {
	t.Parallel()
	for _, gone := range []bool{true, false} {
		virtual.Run(t, fmt.Sprint("gone=", gone), func(t *testing.T) {
			arrive, result := make(chan struct{}), make(chan error)
			c := startCluster(t, 3, func(cfg *Config) { cfg.Platform = lateRemovals{virtualNetwork{onDisk(cfg.DataDir)}, arrive} })
			c.transferTo(0)
			c.stop(2)
			go func() { result <- c.nodes[1].RemoveNode(WithCaller(t.Context(), func() bool { return gone }), "n3") }()
			time.Sleep(50 * time.Millisecond)
			err := c.nodes[0].RemoveNode(WithCaller(t.Context(), func() bool { return true }), "n3") // as after a half-close
			c.startToJoin(2)
			err = errors.Join(err, c.nodes[0].AddNode(t.Context(), "n3", c.peers[2].Addr, false))
			close(arrive)
			late := <-result
			c.stop(2)
			if err != nil {
				t.Fatal(err)
			}
			if _, stays := c.nodes[0].raft.server("n3"); stays != gone || errors.Is(late, ErrConflict) != gone {
				t.Errorf("the new n3 is in the cluster: %v. The late removal: %v", stays, late)
			}
		})
	}
}
