package remote

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/gateway"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// island is a cluster of three whose first node can be cut off from its peers. Gateways still reach
// it.
type island struct {
	nodes []*testNode
	// While cut is set, nothing passes between the first node and its peers. It waits until mended is closed.
	cut    atomic.Bool
	mended chan struct{}
}

const islandID = "on-the-island"

func startIsland(t *testing.T, via transport) *island {
	s := &island{mended: make(chan struct{})}
	s.nodes = startNodes(t, 3, via, func(m *testNode) {
		if m.cfg.NodeID == "n1" {
			m.cfg.NodeID, m.cfg.Peers[0].ID = islandID, islandID
		}
		m.cfg.RaftAdvertise, m.cfg.RaftAddr = m.cfg.RaftAddr, virtual.Addr(t)
		l, err := virtual.Listen(m.cfg.RaftAdvertise)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
		go func() {
			for from, err := l.Accept(); err == nil; from, err = l.Accept() {
				go s.relay(from, m.cfg.RaftAddr)
			}
		}()
	})
	return s
}

// relay passes on a connection between two nodes. Its first message names both.
func (s *island) relay(from net.Conn, addr string) {
	defer from.Close()
	first := make([]byte, 4<<10)
	n, _ := from.Read(first)
	to, err := virtual.Dial(context.Background(), addr)
	if err != nil {
		return
	}
	var forth, back io.Writer = to, from
	if bytes.Contains(first[:n], []byte(islandID)) {
		forth, back = behindCable{to, s}, behindCable{from, s}
	}
	go func() {
		defer to.Close()
		_, _ = io.Copy(forth, io.MultiReader(bytes.NewReader(first[:n]), from))
	}()
	_, _ = io.Copy(back, to)
}

type behindCable struct {
	to     io.Writer
	island *island
}

func (w behindCable) Write(b []byte) (int, error) {
	if w.island.cut.Load() {
		<-w.island.mended
	}
	return w.to.Write(b)
}

// charger starts a gateway whose service cuts the first node off while it runs the key "k". It
// returns a function that sends a request as a client does that knows other gateways.
func (s *island) charger(t *testing.T, c gateway.Cluster, cutOff func() bool) (charge func(key string) string, reconnect func()) {
	var runs atomic.Int64
	service := virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get(protocol.KeyHeader) == "k" && runs.Add(1) == 1 {
			s.cut.Store(true)
		}
		fmt.Fprintf(w, "run %d", runs.Load())
	}))
	g, err := gateway.New(gateway.Config{Cluster: c, Upstreams: []*url.URL{{Scheme: "http", Host: service.Listener.Addr().String()}}, Default: gateway.Settings{Namespace: "shared"}, Dial: virtual.DialContext, Log: testLog(t)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(g.Close)
	reconnect = sync.OnceFunc(func() { close(s.mended) })
	t.Cleanup(reconnect)
	return func(key string) string {
		r, w := httptest.NewRequest(http.MethodPost, "/charges", nil), httptest.NewRecorder()
		r.Header.Set(protocol.KeyHeader, key)
		r.Header.Set(protocol.FailoverHeader, protocol.FailoverDefault)
		respond.WithFailover(g, cutOff).ServeHTTP(w, r)
		return fmt.Sprintf("%d %s, replayed: %s", w.Code, w.Body, w.Header().Get("Idempotent-Replayed"))
	}, reconnect
}

// A node's own gateway sends new requests elsewhere after a second. But no other node has the
// outcome of a request that has run, so that waits for the peers.
func TestAGatewayInANodeThatIsCutOffWaitsToRecordAnOutcome(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		s := startIsland(t, viaRequests)
		node := s.nodes[0].node
		charge, reconnect := s.charger(t, node, node.CutOff)
		first := make(chan string, 1)
		go func() { first <- charge("k") }()
		eventually.True(t, "the node to notice", func() bool { return node.CutOff() && s.cut.Load() })
		if got := charge("later"); got[:3] != "503" {
			t.Errorf("a new request gets %s", got)
		}
		reconnect()
		if got := <-first; got != "200 run 1, replayed: " {
			t.Errorf("the request that has run gets %s", got)
		}
		if got := charge("k"); got != "200 run 1, replayed: true" {
			t.Errorf("its retry gets %s", got)
		}
	})
}

func TestAGatewayBesideItsServiceRecordsAnOutcomeAtANodeThatIsNotCutOff(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		s := startIsland(t, via)
		c := connect(t, s.nodes, nil)
		charge, _ := s.charger(t, c, func() bool { return false })
		eventually.True(t, "the first node to be preferred", func() bool {
			n := c.firstUsable(new(search))
			return n != nil && n.addr == s.nodes[0].addr
		})
		for _, want := range []string{"200 run 1, replayed: ", "200 run 1, replayed: true"} {
			if got := charge("k"); got != want {
				t.Errorf("the response is %s, want %s", got, want)
			}
		}
		if rec := s.nodes[1].record("k"); rec.GetState() != fsm.State_COMPLETED {
			t.Errorf("the majority has the record %v", rec)
		}
	})
}
