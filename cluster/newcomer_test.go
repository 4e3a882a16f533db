package cluster

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/raftfix"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/virtual"
)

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

// dropping is a platform whose network loses the messages for which lost is true.
type dropping struct {
	Platform
	lost func(to raft.ServerID, req *raft.AppendEntriesRequest) bool
}

func (p dropping) RaftTransport(layer raft.StreamLayer, log hclog.Logger) raftfix.Carrier {
	return droppingCarrier{p.Platform.RaftTransport(layer, log), p}
}

type droppingCarrier struct {
	raftfix.Carrier
	dropping dropping
}

func (c droppingCarrier) AppendEntries(id raft.ServerID, addr raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if c.dropping.lost(id, req) {
		return errors.New("lost")
	}
	return c.Carrier.AppendEntries(id, addr, req, resp)
}

// A token is revoked and a response erased. Later a node is added, which has applied the log up to just before both.
func TestANewNodeTrustsNoEarlierState(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var upTo atomic.Uint64
		c := startCluster(t, 3, func(cfg *Config) {
			cfg.Platform = dropping{directory{cfg.DataDir}, func(to raft.ServerID, req *raft.AppendEntriesRequest) bool {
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
			serves := n.AwaitState(within(t, time.Second)) == nil // as the API asks before a POST
			body := n.Replay(claimOf("k", "", time.Hour, fsm.OnLapse_BLOCK)).GetRecord().GetResponse().GetBody()
			if token != nil || serves && len(body) > 0 {
				t.Errorf("%s, the new node accepts the revoked token: %v, and replays the erased response: %v", when, token != nil, serves && len(body) > 0)
			}
			c.restart(2)
		}
		upTo.Store(0)
		c.awaitReady()
	})
}
