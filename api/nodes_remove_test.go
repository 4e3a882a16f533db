package api

import (
	"bytes"
	"context"
	"net"
	"sync"
	"testing"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/internal/tests/inprocess"
	"github.com/onced/onced/internal/tests/virtual"
)

// removalHook is the in-memory network. It calls beforeSend just before a node sends a removal to the leader.
type removalHook struct {
	cluster.Platform
	beforeSend func()
}

func (removalHook) Listen() func(string) (net.Listener, error) { return virtual.Listen }

func (h removalHook) Dial() func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := virtual.Dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		return removalHookConn{conn, h.beforeSend}, nil
	}
}

type removalHookConn struct {
	net.Conn
	beforeSend func()
}

func (c removalHookConn) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte(`"op":"remove"`)) {
		c.beforeSend()
	}
	return c.Conn.Write(b)
}

// A client asks n2 to remove n3, and closes its connection. n3 is added before the request reaches the leader.
func TestARemovalWhoseClientHasClosedSparesANodeThatWasAddedSince(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		configs := inprocess.Configs(t, 2)
		joiner := inprocess.Configs(t, 1)[0]
		joiner.NodeID, joiner.Join = "n3", configs[0].RaftAddr
		var nodes []*cluster.Node
		addN3 := sync.OnceValue(func() error { return nodes[0].AddNode(t.Context(), "n3", joiner.RaftAddr, false) })
		configs[1].Platform = removalHook{cluster.DefaultPlatform(configs[1]), func() { _ = addN3() }}
		nodes = inprocess.Start(t, configs)
		if err := nodes[0].Transfer(t.Context(), "n1"); err != nil {
			t.Fatal(err)
		}
		n3 := inprocess.Open(t, joiner)
		defer inprocess.Close(t, n3)
		s := newService(t, func(cfg *Config) { cfg.Cluster = nodes[1] })
		s.gone = true

		late := s.send("DELETE", "/v1/cluster/nodes/n3", "")
		if err := addN3(); err != nil {
			t.Fatal(err)
		}
		late.wantsDetail(409, "conflict", "repeat the request")
		inprocess.AwaitReady(t, n3)
		if err := nodes[1].ReadBarrier(t.Context()); err != nil {
			t.Fatal(err)
		}
		s.send("DELETE", "/v1/cluster/nodes/n3", "").wants(204) // now n2 knows that n3
	})
}
