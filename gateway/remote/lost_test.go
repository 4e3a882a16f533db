package remote

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/gateway"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// load is a gateway next to its service, and clients that send it requests in turn. Each request
// has a new key, and is then repeated.
type load struct {
	t       testing.TB
	gateway *httptest.Server
	runs    sync.Map      // by key: how often the service ran it
	running chan struct{} // the service offers a value during each request
	done    atomic.Int64
	stop    atomic.Bool
	clients sync.WaitGroup
}

func startLoad(t testing.TB, c *Cluster, clients int) *load {
	t.Helper()
	l := &load{t: t, running: make(chan struct{})}
	service := virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case l.running <- struct{}{}:
		default:
		}
		n, _ := l.runs.LoadOrStore(r.Header.Get("Idempotency-Key"), new(atomic.Int64))
		fmt.Fprintf(w, "run %d", n.(*atomic.Int64).Add(1))
	}))
	upstream, err := url.Parse(service.URL)
	if err != nil {
		t.Fatal(err)
	}
	g, err := gateway.New(gateway.Config{Cluster: c, Upstreams: []*url.URL{upstream}, Default: gateway.Settings{Namespace: "shared"}, Dial: virtual.DialContext, Log: testLog(t)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(g.Close)
	l.gateway = virtual.NewServer(t, g)
	t.Cleanup(l.end)
	for i := range clients {
		l.clients.Go(func() {
			for n := 0; !l.stop.Load() && !t.Failed(); n++ {
				key := fmt.Sprintf("k%d-%d", i, n)
				l.send(key, "")
				l.send(key, "true")
				l.done.Add(1)
				time.Sleep(50 * time.Millisecond) // or the clock would stand still
			}
		})
	}
	return l
}

func (l *load) send(key, replayed string) {
	r, err := http.NewRequestWithContext(context.WithoutCancel(l.t.Context()), http.MethodPost, l.gateway.URL+"/charges", strings.NewReader("x"))
	if err != nil {
		l.t.Error(err)
		return
	}
	r.Header.Set("Idempotency-Key", key)
	res, err := l.gateway.Client().Do(r)
	if err != nil {
		l.t.Errorf("%s: %v", key, err)
		return
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode != http.StatusOK || string(body) != "run 1" || res.Header.Get("Idempotent-Replayed") != replayed {
		l.t.Errorf("%s: %d %s (%v), replayed %q, want %q", key, res.StatusCode, body, err, res.Header.Get("Idempotent-Replayed"), replayed)
	}
}

// goOn waits until n more requests got a response.
func (l *load) goOn(n int64) {
	l.t.Helper()
	until := l.done.Load() + n
	eventually.True(l.t, "requests to get a response", func() bool { return l.done.Load() >= until || l.t.Failed() })
}

// awaitRequest returns while a request is in flight. After a sleep, all clients would be between two requests.
func (l *load) awaitRequest() {
	l.t.Helper()
	select {
	case <-l.running:
	case <-time.After(patience):
		l.t.Fatal("no request reaches the service")
	}
}

func (l *load) end() {
	l.stop.Store(true)
	l.clients.Wait()
	l.runs.Range(func(key, n any) bool {
		if n := n.(*atomic.Int64).Load(); n != 1 {
			l.t.Errorf("the service has run %v %d times", key, n)
		}
		return true
	})
}

func TestNoRequestFailsWhileEachNodeIsLostInTurn(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		nodes := startNodes(t, 3, via, nil)
		l := startLoad(t, connect(t, nodes, nil), 8)
		l.goOn(50)
		for _, m := range append([]*testNode{leader(t, nodes)}, nodes...) {
			l.awaitRequest()
			m.kill()
			l.goOn(50)
			m.start()
			m.awaitReady()
		}
		l.goOn(50)
	})
}

// TestWhatWaitsAtASilentNodeGoesOnElsewhere: the node accepts connections, and never responds.
func TestWhatWaitsAtASilentNodeGoesOnElsewhere(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		nodes := startNodes(t, 3, via, nil)
		c := connect(t, nodes, nil)
		c.begin(t, "before", fsm.Code_GRANTED)
		eventually.True(t, "the other nodes to be known", func() bool {
			for _, n := range *c.nodes.Load() {
				if n.fault.Load() != nil {
					return false
				}
			}
			return true
		})
		silent := make(chan struct{})
		var asked atomic.Int64
		nodes[0].put(func(_ http.ResponseWriter, r *http.Request, _ http.Handler) {
			if r.Method == http.MethodPost {
				asked.Add(1)
			}
			select {
			case <-silent:
			case <-r.Context().Done():
			}
		})
		c.begin(t, "k", fsm.Code_GRANTED)
		if asked.Load() != 1 {
			t.Errorf("%d commands have gone to the silent node, want 1", asked.Load())
		}
		nodes[0].put(nil)
		close(silent)
		near := (*c.nodes.Load())[0]
		eventually.True(t, "the near node to be asked again", func() bool { return near.fault.Load() == nil })
		var back atomic.Bool
		nodes[0].put(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
			if r.Method == http.MethodPost {
				back.Store(true)
			}
			handler.ServeHTTP(w, r)
		})
		c.begin(t, "after", fsm.Code_GRANTED)
		if !back.Load() {
			t.Error("the next command has not gone to the near node")
		}
	})
}

func TestANodeThatWasQuickIsGivenUpSooner(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 1, viaRequests, nil)
		c := connect(t, nodes, nil)
		c.begin(t, "k", fsm.Code_GRANTED) // now the node is known
		nodes[0].put(func(_ http.ResponseWriter, r *http.Request, _ http.Handler) { <-r.Context().Done() })
		defer nodes[0].put(nil)
		n := &node{cluster: c, endpoint: endpoint{nodes[0].addr, nodes[0].addr}, pool: (*c.nodes.Load())[0].pool, responseTime: time.Millisecond} // nothing watches it
		startedAt := time.Now()
		n.checkReady(t.Context())
		if took := time.Since(startedAt); n.fault.Load() == nil || took != minResponseTime {
			t.Errorf("the check took %v, and found the fault %v", took, n.fault.Load())
		}
	})
}

// TestANodeThatIsNotReadyIsBetterThanNone: without a majority, all nodes say that they are not
// ready.
func TestANodeThatIsNotReadyIsBetterThanNone(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 1, viaRequests, nil)
		c := connect(t, nodes, nil)
		c.propose(t, fsm.Kind_COMPLETE, "k", c.begin(t, "k", fsm.Code_GRANTED))
		nodes[0].put(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
			if r.Method == http.MethodGet {
				protocol.Unavailable.Write(w)
				return
			}
			handler.ServeHTTP(w, r)
		})
		eventually.True(t, "the node to be known for not ready", func() bool { return c.Ready() != nil })
		c.begin(t, "k", fsm.Code_REPLAY)
	})
}

func TestWithoutANodeTheErrorSaysWhy(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 1, viaRequests, nil)
		// Nodes of the first release do not have this path.
		nodes[0].put(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
			r.URL.Path = "/v1/no-such-path"
			handler.ServeHTTP(w, r)
		})
		c := connect(t, nodes, func(cfg *Config) {
			cfg.Nodes = append(cfg.Nodes, virtual.Addr(t))
			cfg.Timeout = time.Second
		})
		eventually.True(t, "both to have been asked", func() bool {
			return strings.Contains(c.Ready().Error(), "upgrade") && strings.Contains(c.Ready().Error(), "refused")
		})
		_, err := c.Begin(t.Context(), claimOf("k"), 0)
		wantsUnavailable(t, err, nodes[0].addr+": its release does not accept commands from gateways: upgrade the nodes first; ")
		wantsUnavailable(t, err, "connection refused")
		_, err = c.Authenticate(t.Context(), "onced_a_b")
		wantsUnavailable(t, err, "upgrade the nodes first")
		nodes[0].put(nil)
		eventually.True(t, "the node to be ready once it is upgraded", func() bool { return c.Ready() == nil })
		c.begin(t, "k", fsm.Code_GRANTED)
	})
}

func TestNodesOfAnotherClusterAreLeftOut(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		ours, theirs := startNodes(t, 1, via, nil), startNodes(t, 1, via, nil)
		c := connect(t, ours, nil)
		c.begin(t, "k", fsm.Code_GRANTED)
		c.setNodes([]endpoint{{theirs[0].addr, theirs[0].addr}, {ours[0].addr, ours[0].addr}})
		c.begin(t, "k", fsm.Code_IN_FLIGHT)
		other := (*c.nodes.Load())[0]
		eventually.True(t, "the other node to be known for what it is", func() bool {
			f := other.fault.Load()
			return f != nil && strings.Contains(f.why, "belongs to the cluster") && strings.Contains(f.why, "restart the gateway")
		})
		c.begin(t, "k", fsm.Code_IN_FLIGHT)
		c.setNodes([]endpoint{{theirs[0].addr, theirs[0].addr}}) // as after a restore
		c.begin(t, "k", fsm.Code_GRANTED)
	})
}

// TestLostClaimsLeaveCapacityForReplays: without a majority every claim gets 503, and the read by which
// the gateway looks for its grant waits at the node.
func TestLostClaimsLeaveCapacityForReplays(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 1, viaRequests, nil)
		c := connect(t, nodes, nil)
		c.begin(t, "before", fsm.Code_GRANTED)
		var reads atomic.Int64
		majority, restore := context.WithCancel(t.Context())
		defer restore()
		nodes[0].put(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
			if r.Method == http.MethodPost && reads.Add(1) <= releasesAtOnce {
				<-majority.Done()
			} else if r.Method == http.MethodPost {
				select {
				case <-majority.Done():
				default:
					t.Error("too many reads wait at the node")
				}
			}
			handler.ServeHTTP(w, r)
		})
		for i := range 2 * releasesAtOnce {
			lost := claimOf(fmt.Sprint(i))
			lost.AttemptId = "lost"
			c.releaseLost(lost, 0)
		}
		eventually.True(t, "the first reads", func() bool { return reads.Load() >= releasesAtOnce })
		time.Sleep(100 * time.Millisecond) // without the limit, more reads would arrive meanwhile
		restore()
		eventually.True(t, "the other reads", func() bool { return reads.Load() >= 2*releasesAtOnce })
	})
}
