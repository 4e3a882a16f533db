package remote

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/api"
	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/cluster"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/gateway"
	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/httpserver"
	"github.com/onced/onced/internal/link"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/inprocess"
	"github.com/onced/onced/internal/tests/virtual"
)

var _ gateway.Cluster = (*Cluster)(nil)

// patience is a timeout that only a failing test reaches.
const patience = 30 * time.Second

// transport is how a gateway's commands reach the nodes of a test.
type transport string

const (
	viaLink     transport = "link"     // they share a connection, as in production
	viaRequests transport = "requests" // each is an HTTP request, as behind a proxy that passes no link
)

// eachTransport runs test once with each transport, in parallel and in virtual time.
func eachTransport(t *testing.T, test func(*testing.T, transport)) {
	for _, via := range []transport{viaLink, viaRequests} {
		t.Run(string(via), func(t *testing.T) {
			t.Parallel()
			virtual.Test(t, func(t *testing.T) { test(t, via) })
		})
	}
}

// testNode is a node of a cluster, in this process. Its API has its own port.
type testNode struct {
	t      testing.TB
	via    transport
	cfg    cluster.Config
	api    api.Config
	secure httpserver.SecurePort
	addr   string
	node   *cluster.Node
	server *link.Server
	served chan struct{}
	// between, if set, handles requests before the API does.
	between atomic.Pointer[func(http.ResponseWriter, *http.Request, http.Handler)]
}

func testLog(t testing.TB) *slog.Logger {
	return slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
}

// startNodes starts a cluster of n nodes, and waits until each is ready. tune may be nil.
func startNodes(t testing.TB, n int, via transport, tune func(*testNode)) []*testNode {
	t.Helper()
	all := make([]*testNode, n)
	for i, cfg := range inprocess.Configs(t, n) {
		cfg.HTTPAddr = virtual.Addr(t)
		m := &testNode{t: t, via: via, addr: cfg.HTTPAddr, cfg: cfg, api: api.Config{
			TTL: 24 * time.Hour, Lease: 30 * time.Second, MaxBody: 1 << 20, MaxWait: 30 * time.Second, MaxInFlight: 4096, MaxWaiters: 1024,
			IsOperator: (*cert.Keeper)(nil).IsOperator,
		}}
		if tune != nil {
			tune(m)
		}
		all[i] = m
		m.start()
		t.Cleanup(m.kill)
	}
	for _, m := range all {
		m.awaitReady()
	}
	return all
}

func (m *testNode) start() {
	m.t.Helper()
	node := inprocess.Open(m.t, m.cfg)
	cfg := m.api
	cfg.Cluster, cfg.Log = node, m.cfg.Log
	handler := respond.WithFailover(api.New(cfg), node.CutOff)
	l, err := virtual.Listen(m.addr)
	if err != nil {
		m.t.Fatal(err)
	}
	m.node, m.served = node, make(chan struct{})
	m.server = link.NewServer(api.NewHTTPServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if m.via == viaRequests {
			r.Header.Del("Upgrade")
		}
		if f := m.between.Load(); f != nil {
			(*f)(w, r, handler)
			return
		}
		handler.ServeHTTP(w, r)
	})))
	server, served := m.server, m.served
	go func() {
		defer close(served)
		_ = server.Serve(httpserver.Listener(l, 10_000, m.secure))
	}()
}

// kill closes every connection, and ends the node. It can be started again.
func (m *testNode) kill() {
	if m.node == nil {
		return
	}
	m.server.Close()
	<-m.served
	inprocess.Close(m.t, m.node)
	m.node = nil
}

func (m *testNode) awaitReady() {
	m.t.Helper()
	inprocess.AwaitReady(m.t, m.node)
}

// put sets between. nil removes it.
func (m *testNode) put(f func(http.ResponseWriter, *http.Request, http.Handler)) {
	if f == nil {
		m.between.Store(nil)
		return
	}
	m.between.Store(&f)
}

func leader(t testing.TB, all []*testNode) *testNode {
	t.Helper()
	var found *testNode
	eventually.True(t, "a leader", func() bool {
		status, err := all[0].node.Status(t.Context())
		for _, m := range all {
			if err == nil && m.cfg.NodeID == status.Leader {
				found = m
			}
		}
		return found != nil
	})
	return found
}

// connect returns a Cluster that knows these nodes, in this order. tune may be nil.
func connect(t testing.TB, nodes []*testNode, tune func(*Config)) *Cluster {
	t.Helper()
	cfg := Config{Timeout: patience, Log: testLog(t), dial: virtual.DialContext}
	for _, m := range nodes {
		cfg.Nodes = append(cfg.Nodes, m.addr)
	}
	if tune != nil {
		tune(&cfg)
	}
	c := New(cfg)
	t.Cleanup(c.Close)
	if len(nodes) > 0 && nodes[0].via == viaLink {
		// A link is replaced when the level rises.
		eventually.True(t, "the feature level to rise", func() bool { return c.Meta().FeatureLevel == fsm.FeatureLevel })
		c.awaitLink(t)
	}
	return c
}

// awaitLink waits until commands to the first node use a link.
func (c *Cluster) awaitLink(t testing.TB) (l *nodeLink) {
	t.Helper()
	eventually.True(t, "a link", func() bool {
		if nodes := *c.nodes.Load(); len(nodes) > 0 {
			l = nodes[0].link.Load()
		}
		return l != nil && l.access == c.access.Load() && l.Ping(t.Context()) == nil
	})
	return l
}

func claimOf(key string) *fsm.Command {
	return &fsm.Command{
		Kind: fsm.Kind_CLAIM, Namespace: "default", Key: key, Surface: fsm.Surface_SURFACE_GATEWAY, Level: fsm.SpellingLevel,
		Fingerprint: []byte("x"), Lease: 60_000, Ttl: 3_600_000, OnLapse: fsm.OnLapse_BLOCK,
		Origin: &fsm.Origin{Route: "/charges", Method: "POST", Path: "/charges"},
	}
}

// begin claims a key, and checks the outcome.
func (c *Cluster) begin(t testing.TB, key string, want fsm.Code) *fsm.Outcome {
	t.Helper()
	o, err := c.Begin(t.Context(), claimOf(key), 0)
	if err != nil || o.Code != want {
		t.Fatalf("claim of %s: %v, %v; want %v", key, o, err, want)
	}
	return o
}

// propose runs a command with the fence of o, which must succeed.
func (c *Cluster) propose(t testing.TB, kind fsm.Kind, key string, o *fsm.Outcome) *fsm.Outcome {
	t.Helper()
	m := &fsm.Command{Kind: kind, Namespace: "default", Key: key, Fence: o.Record.GetFence()}
	switch kind {
	case fsm.Kind_COMPLETE:
		m.Response = fsm.NewResponse(201, nil, []byte("done"))
	case fsm.Kind_NOTE:
		m.Note = "asked"
	}
	done, err := c.Propose(t.Context(), m)
	if err != nil || done.Code != fsm.Code_OK {
		t.Fatalf("%v of %s: %v, %v", kind, key, done, err)
	}
	return done
}

// record returns the record of a key.
func (m *testNode) record(key string) *fsm.Record {
	m.t.Helper()
	o, err := m.node.Propose(context.Background(), &fsm.Command{Kind: fsm.Kind_READ, Namespace: "default", Key: key})
	if err != nil {
		m.t.Fatal(err)
	}
	return o.Record
}

func wantsUnavailable(t testing.TB, err error, why string) {
	t.Helper()
	if !errors.Is(err, cluster.ErrUnavailable) || !strings.Contains(err.Error(), why) {
		t.Errorf("the error is %v, want one that says %q", err, why)
	}
}
