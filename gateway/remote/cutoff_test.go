package remote

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/gateway"
	"github.com/onced/onced/internal/rules"
	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/wire"
)

// island is a cluster of three whose first node can be cut off from its peers. Gateways still reach
// it.
type island struct {
	nodes []*testNode
	cable sync.RWMutex // while it is locked, nothing passes between the first node and its peers
}

const islandID = "on-the-island"

func startIsland(t *testing.T, via transport) *island {
	s := new(island)
	s.nodes = startNodes(t, 3, via, func(m *testNode) {
		if m.cfg.NodeID == "n1" {
			m.cfg.NodeID, m.cfg.Peers[0].ID = islandID, islandID
		}
		m.cfg.RaftAdvertise, m.cfg.RaftAddr = m.cfg.RaftAddr, loopback.FreeFor(t, 1)[0]
		l, err := net.Listen("tcp", m.cfg.RaftAdvertise)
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
	to, err := net.Dial("tcp", addr)
	if err != nil {
		return
	}
	cable := new(sync.RWMutex)
	if bytes.Contains(first[:n], []byte(islandID)) {
		cable = &s.cable
	}
	go func() {
		defer to.Close()
		_, _ = io.Copy(behindCable{to, cable}, io.MultiReader(bytes.NewReader(first[:n]), from))
	}()
	_, _ = io.Copy(behindCable{from, cable}, to)
}

type behindCable struct {
	to    io.Writer
	cable *sync.RWMutex
}

func (w behindCable) Write(b []byte) (int, error) {
	w.cable.RLock()
	defer w.cable.RUnlock()
	return w.to.Write(b)
}

// charger starts a gateway whose service cuts the first node off while it runs the key "k". It
// returns a function that sends a request as a client does that knows other gateways.
func (s *island) charger(t *testing.T, c gateway.Cluster, cutOff func() bool) (charge func(key string) string, reconnect func()) {
	var runs atomic.Int64
	var isCut atomic.Bool
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get(rules.KeyHeader) == "k" && runs.Add(1) == 1 {
			s.cable.Lock()
			isCut.Store(true)
		}
		fmt.Fprintf(w, "run %d", runs.Load())
	}))
	t.Cleanup(service.Close)
	g, err := gateway.New(gateway.Config{Cluster: c, Upstreams: []*url.URL{{Scheme: "http", Host: service.Listener.Addr().String()}}, Log: testLog(t)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(g.Close)
	reconnect = func() {
		if isCut.Swap(false) {
			s.cable.Unlock()
		}
	}
	t.Cleanup(reconnect)
	return func(key string) string {
		r, w := httptest.NewRequest(http.MethodPost, "/charges", nil), httptest.NewRecorder()
		r.Header.Set(rules.KeyHeader, key)
		r.Header.Set(rules.FailoverHeader, rules.FailoverDefault)
		wire.WithFailover(g, cutOff).ServeHTTP(w, r)
		return fmt.Sprintf("%d %s, replayed: %s", w.Code, w.Body, w.Header().Get("Idempotent-Replayed"))
	}, reconnect
}

// A node's own gateway sends new requests elsewhere after a second. But no other node has the
// outcome of a request that has run, so that waits for the peers.
func TestAGatewayInANodeThatIsCutOffWaitsToRecordAnOutcome(t *testing.T) {
	if testing.Short() {
		t.Skip("it waits for a timeout")
	}
	t.Parallel()
	s := startIsland(t, viaRequests)
	node := s.nodes[0].node
	charge, reconnect := s.charger(t, node, node.CutOff)
	first := make(chan string, 1)
	go func() { first <- charge("k") }()
	eventually(t, "the node to notice", func() bool { return node.CutOff() && !s.connected() })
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
}

func (s *island) connected() bool {
	if !s.cable.TryRLock() {
		return false
	}
	s.cable.RUnlock()
	return true
}

func TestAGatewayBesideItsServiceRecordsAnOutcomeAtANodeThatIsNotCutOff(t *testing.T) {
	if testing.Short() {
		t.Skip("it waits for a timeout")
	}
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		s := startIsland(t, via)
		c := connect(t, s.nodes, nil)
		charge, _ := s.charger(t, c, func() bool { return false })
		eventually(t, "the first node to be preferred", func() bool {
			n := c.firstUsable(new(search))
			return n != nil && n.addr == s.nodes[0].addr
		})
		for _, want := range []string{"200 run 1, replayed: ", "200 run 1, replayed: true"} {
			if got := charge("k"); got != want {
				t.Errorf("the answer is %s, want %s", got, want)
			}
		}
		if rec := s.nodes[1].record("k"); rec.GetState() != fsm.State_COMPLETED {
			t.Errorf("the majority has the record %v", rec)
		}
	})
}
