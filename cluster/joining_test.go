package cluster

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/raftfix"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// cutAfterFirst is a platform whose messages to n1 are lost while cut is 2. At 1, the next entries arrive, and cut becomes 2.
type cutAfterFirst struct {
	Platform
	cut *atomic.Int32
}

func (p cutAfterFirst) RaftTransport(layer raft.StreamLayer, log hclog.Logger) raftfix.Carrier {
	return cutCarrier{p.Platform.RaftTransport(layer, log), p.cut}
}

type cutCarrier struct {
	raftfix.Carrier
	cut *atomic.Int32
}

func (c cutCarrier) AppendEntries(id raft.ServerID, addr raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if id == "n1" && c.cut.Load() == 2 {
		return errors.New("lost")
	}
	err := c.Carrier.AppendEntries(id, addr, req, resp)
	if id == "n1" && err == nil && resp.Success && len(req.Entries) > 0 {
		c.cut.CompareAndSwap(1, 2)
	}
	return err
}

func TestANodeWithTheIDOfAFormerLoneVoterDoesNotElectItself(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var cut atomic.Int32
		join := ""
		c := newCluster(t, 2, func(cfg *Config) {
			cfg.Peers, cfg.Join, cfg.Platform = nil, join, cutAfterFirst{directory{cfg.DataDir}, &cut}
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

		cut.Store(1)
		add(0, 1)
		for _, when := range []string{"after its start", "after a restart"} {
			time.Sleep(5 * time.Second)
			if n := c.nodes[0]; n.raft.leads() || n.Ready() == nil {
				t.Fatalf("%s, the new n1 leads with %d entries", when, n.raft.LastIndex())
			}
			c.restart(0)
		}
		cut.Store(0)
		c.awaitReady()
		eventually.True(t, "the new n1 to vote", func() bool { return len(c.nodes[0].raft.voters()) == 2 })
		eventually.True(t, "its usual timeout", func() bool { return c.nodes[0].raft.ReloadableConfig().HeartbeatTimeout == 400*time.Millisecond })
		c.transferTo(0)
	})
}
