package cluster

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// afterFirstEntries is a platform whose network, while cut is true, delivers only a new node's first 64 entries:
// it loses the message after those, and all later ones. Earlier heartbeats must arrive, because a node that
// counts as unreachable gets no entries until it has responded to one.
func afterFirstEntries(dir string, cut *atomic.Bool) Platform {
	var cutOff sync.Map // by node id
	return dropping{onDisk(dir), func(to raft.ServerID, req *raft.AppendEntriesRequest) bool {
		if cut.Load() && req.PrevLogEntry == 64 {
			cutOff.Store(to, true)
		}
		_, isCutOff := cutOff.Load(to)
		return cut.Load() && isCutOff
	}}
}

func TestANodeWithTheIDOfAFormerLoneVoterDoesNotElectItself(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var cut atomic.Bool
		join := ""
		c := newCluster(t, 2, func(cfg *Config) {
			cfg.Peers, cfg.Join, cfg.Platform = nil, join, afterFirstEntries(cfg.DataDir, &cut)
		})
		add := func(i, through int) {
			join, c.dirs[i] = c.peers[through].Addr, t.TempDir()
			c.start(i)
			if err := c.nodes[through].AddNode(t.Context(), c.peers[i].ID, c.peers[i].Addr, true); err != nil {
				t.Fatal(err)
			}
		}
		c.start(0)
		c.awaitReady()
		for range 70 { // more than one message holds
			c.read(0, "k")
		}
		add(1, 0)
		if err := c.nodes[1].RemoveNode(t.Context(), "n1"); err != nil {
			t.Fatal(err)
		}
		c.stop(0)

		cut.Store(true)
		add(0, 1)
		for _, when := range []string{"after its start", "after a restart"} {
			time.Sleep(5 * time.Second)
			if n := c.nodes[0]; n.raft.leads() || n.Ready() == nil {
				t.Fatalf("%s, the new n1 leads with %d entries", when, n.raft.LastIndex())
			}
			c.restart(0)
		}
		cut.Store(false)
		c.awaitReady()
		eventually.True(t, "the new n1 to vote", func() bool { return len(c.nodes[0].raft.voters()) == 2 })
		eventually.True(t, "its usual timeout", func() bool { return c.nodes[0].raft.ReloadableConfig().HeartbeatTimeout == 400*time.Millisecond })
		c.transferTo(0)
	})
}

// Two of three founders are replaced under their ids. The new nodes get only the first entries, in which they are a quorum.
func TestTwoNodesWithTheIDsOfFormerVotersDoNotElectEachOther(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var cut atomic.Bool
		join := ""
		c := startCluster(t, 3, func(cfg *Config) {
			if join != "" {
				cfg.Peers, cfg.Join = nil, join
			}
			if cfg.NodeID == "n3" {
				cfg.Platform = afterFirstEntries(cfg.DataDir, &cut)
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

// withJoinedNodeAlone returns a cluster for up to size nodes, in which only n2 is left: it has joined n1, which was then removed.
func withJoinedNodeAlone(t *testing.T, size int) *testCluster {
	c := newCluster(t, size, func(cfg *Config) { cfg.Peers = nil })
	c.start(0)
	c.awaitReady()
	c.tune = func(cfg *Config) { cfg.Peers, cfg.Join = nil, c.peers[0].Addr }
	c.start(1)
	if err := errors.Join(c.nodes[0].AddNode(t.Context(), "n2", c.peers[1].Addr, true), c.nodes[1].RemoveNode(t.Context(), "n1")); err != nil {
		t.Fatal(err)
	}
	c.stop(0)
	return c
}

// identity.json is newer than the log if the files of a running node were copied one by one.
func TestAJoinedNodeLeadsEvenIfItsRosterIsAheadOfItsLog(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := withJoinedNodeAlone(t, 2)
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

// startToJoin starts node i with an empty directory, to be added through n1.
func (c *testCluster) startToJoin(i int) {
	before := c.tune
	c.dirs[i] = c.t.TempDir()
	c.tune = func(cfg *Config) {
		if before != nil {
			before(cfg)
		}
		if cfg.NodeID == c.peers[i].ID {
			cfg.Peers, cfg.Join = nil, c.peers[0].Addr
		}
	}
	c.start(i)
}

// A token is revoked and a response erased. Later a node is added, which has applied the log up to just before both.
func TestANewNodeTrustsNoEarlierState(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var upTo atomic.Uint64
		c := startCluster(t, 3, func(cfg *Config) {
			cfg.Platform = dropping{onDisk(cfg.DataDir), func(to raft.ServerID, req *raft.AppendEntriesRequest) bool {
				return to == "n3" && upTo.Load() > 0 && req.PrevLogEntry < upTo.Load()+64 && len(req.Entries) > 0 && req.Entries[len(req.Entries)-1].Index > upTo.Load()
			}}
		})
		c.changeToken(0, tokenOf("a", "shop"))
		fence := c.begin(0, claimOf("k", "", time.Hour, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED).Record.Fence
		c.complete(0, "k", fence, "personal data")
		for range 70 { // more than one message holds
			c.read(0, "k")
		}
		before := c.nodes[0].state.Applied()
		c.changeToken(0, &fsm.Command{Kind: fsm.Kind_REVOKE_TOKEN, Token: &fsm.Token{Id: "a"}})
		c.propose(0, &fsm.Command{Kind: fsm.Kind_ERASE, Namespace: "default", Key: "k", Fence: fence}, fsm.Code_OK)
		c.stop(2)
		if err := c.nodes[0].RemoveNode(t.Context(), "n3"); err != nil {
			t.Fatal(err)
		}
		upTo.Store(before)
		c.startToJoin(2)
		if err := c.nodes[0].AddNode(t.Context(), "n3", c.peers[2].Addr, true); err != nil {
			t.Fatal(err)
		}
		for _, when := range []string{"while it catches up", "after a restart"} {
			n := c.nodes[2]
			token, err := n.Authenticate(t.Context(), fsm.TokenText("a", "secret"))
			if err == nil { // without one, the caller gets 401, and gives up
				t.Errorf("%s, the new node does not say that it is unsure of the token", when)
			}
			if replay := n.Replay(claimOf("k", "", time.Hour, fsm.OnLapse_BLOCK)); token != nil || replay != nil {
				t.Errorf("%s, the new node accepts the token %v, and replays %v", when, token, replay)
			}
			if n.AwaitState(within(t, time.Second)) == nil {
				t.Errorf("%s, the new node takes writes, although its feature level may be an old one", when)
			}
			if record, err := n.Lookup("default", "k"); !errors.Is(err, ErrUnavailable) {
				t.Errorf("%s, a local read of the new node gets %v, %v", when, record, err)
			}
			c.restart(2)
		}
		upTo.Store(0)
		c.awaitReady()
	})
}

// n3 is replaced under its id, at another address, and catches up from entry 1.
func TestANewNodeDoesNotTakeAFormerNodesAddressForItsOwn(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var cut atomic.Bool
		var log sharedLog
		c := startCluster(t, 3, func(cfg *Config) {
			cfg.Platform = dropping{onDisk(cfg.DataDir), func(to raft.ServerID, req *raft.AppendEntriesRequest) bool {
				return to == "n3" && cut.Load() && req.PrevLogEntry == 64
			}}
			if cfg.NodeID == "n3" {
				cfg.Log = slog.New(slog.NewTextHandler(&log, nil))
			}
		})
		for range 70 {
			c.read(0, "k")
		}
		c.stop(2)
		if err := c.nodes[0].RemoveNode(t.Context(), "n3"); err != nil {
			t.Fatal(err)
		}
		cut.Store(true)
		c.peers = slices.Clone(c.peers)
		c.peers[2].Addr = virtual.Addr(t)
		c.startToJoin(2)
		if err := c.nodes[0].AddNode(t.Context(), "n3", c.peers[2].Addr, false); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		cut.Store(false)
		c.awaitReady()
		if lines := log.lines("new address"); len(lines) > 0 {
			t.Errorf("it has announced a move: %q", lines)
		}
	})
}

// The node runs meanwhile, so only its log has its admission, and identity.json is copied after a change of nodes.
func TestAJoinedNodeLeadsFromFilesThatWereCopiedOneByOne(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := withJoinedNodeAlone(t, 3)
		c.read(1, "k")
		time.Sleep(10 * time.Second)
		copied := filepath.Join(t.TempDir(), "copy")
		if err := os.CopyFS(copied, os.DirFS(c.dirs[1])); err != nil {
			t.Fatal(err)
		}
		c.tune = func(cfg *Config) { cfg.Peers, cfg.Join = nil, c.peers[1].Addr }
		c.start(2)
		if err := c.nodes[1].AddNode(t.Context(), "n3", c.peers[2].Addr, false); err != nil {
			t.Fatal(err)
		}
		identity, err := os.ReadFile(filepath.Join(c.dirs[1], "identity.json"))
		if err := errors.Join(err, os.WriteFile(filepath.Join(copied, "identity.json"), identity, 0o600)); err != nil {
			t.Fatal(err)
		}
		c.stop(1)
		c.stop(2)
		c.dirs[1] = copied
		c.tune = func(cfg *Config) { cfg.Peers, cfg.Join = nil, c.peers[0].Addr }
		c.start(1)
		if _, err := c.nodes[1].Begin(within(t, 50*time.Second), claimOf("k", "", time.Hour, fsm.OnLapse_BLOCK), 0); err != nil {
			t.Errorf("the only node serves nothing: %v", err)
		}
	})
}

func TestANewNodeWithoutEntriesDoesNotSayThatAKeyIsUnknown(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var cut atomic.Bool
		cut.Store(true)
		c := newCluster(t, 2, func(cfg *Config) {
			cfg.Peers = nil
			cfg.Platform = dropping{onDisk(cfg.DataDir), func(raft.ServerID, *raft.AppendEntriesRequest) bool { return cut.Load() }}
		})
		c.start(0)
		c.awaitReady()
		c.startToJoin(1)
		if err := c.nodes[0].AddNode(t.Context(), "n2", c.peers[1].Addr, false); err != nil {
			t.Fatal(err)
		}
		if record, err := c.nodes[1].Lookup("default", "k"); !errors.Is(err, ErrUnavailable) {
			t.Errorf("a local read gets %v, %v", record, err)
		}
		cut.Store(false)
		c.awaitReady()
	})
}

// n1 adds n4, and is lost before any node has stored that. No later leader sends n4 anything, so its raft still names n1.
func TestAnAddIsRepeatedThroughANewNodeWhoseLeaderIsLost(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var cut atomic.Bool
		c := newCluster(t, 4, nil)
		c.tune = func(cfg *Config) {
			cfg.Peers = c.peers[:3]
			cfg.Platform = dropping{onDisk(cfg.DataDir), func(_ raft.ServerID, req *raft.AppendEntriesRequest) bool {
				return cut.Load() && changesNodes(req)
			}}
		}
		for i := range 3 {
			c.start(i)
		}
		c.awaitReady()
		c.transferTo(0)
		c.startToJoin(3)
		cut.Store(true)
		go c.nodes[0].AddNode(within(t, 5*time.Second), "n4", c.peers[3].Addr, true)
		eventually.True(t, "n4 to follow n1", func() bool { leader, _ := c.nodes[3].raft.leader.get(); return leader == "n1" })
		c.stop(0)
		cut.Store(false)
		c.read(1, "k")
		if err := c.nodes[3].AddNode(t.Context(), "n4", c.peers[3].Addr, true); err != nil {
			t.Errorf("n2 and n3 serve, and the repeated add fails: %v", err)
		}
	})
}
