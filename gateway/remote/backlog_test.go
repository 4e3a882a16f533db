package remote

import (
	"context"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// onCommands returns a handler for put that gives commands to f, and checks to the node.
func onCommands(f func(http.ResponseWriter, *http.Request, http.Handler)) func(http.ResponseWriter, *http.Request, http.Handler) {
	return func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
		if r.Method == http.MethodPost {
			f(w, r, handler)
		} else {
			handler.ServeHTTP(w, r)
		}
	}
}

// startOutage has the nodes respond with 503, and returns when the gateway has noticed. put ends it.
func (c *Cluster) startOutage(t *testing.T, nodes []*testNode) {
	t.Helper()
	for _, m := range nodes {
		m.put(unavailable)
	}
	eventually.True(t, "the nodes to be unready", func() bool { return c.Ready() != nil })
}

// After the outage, the first node passes its checks, but has too many requests in flight.
func TestTheLineLeavesANodeThatFailsItsClaims(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		const claims = 2 * turnsAtOnce
		nodes := startNodes(t, 3, viaLink, nil)
		c := connect(t, nodes, defaultTimeout)
		c.startOutage(t, nodes)
		failed := make(chan int64, 1)
		go func() { failed <- c.claimMany(claims, 0, 0) }()
		eventually.True(t, "a backlog", c.hasBacklog)
		var refused atomic.Int64
		nodes[0].put(onCommands(func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
			refused.Add(1)
			time.Sleep(500 * time.Millisecond)
			protocol.Overloaded.Write(w)
		}))
		eventually.True(t, "the first node to be ready", func() bool { return c.Ready() == nil })
		nodes[1].put(nil)
		nodes[2].put(nil)
		if n := <-failed; n > 0 || refused.Load() > 2*claims {
			t.Errorf("%d of %d claims failed, and the first node refused %d", n, claims, refused.Load())
		}
	})
}

func TestRetriesThatWaitDoNotHoldUpTheLine(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 1, viaLink, nil)
		c := connect(t, nodes, defaultTimeout)
		running := c.begin(t, "running", fsm.Code_GRANTED)
		c.startOutage(t, nodes)
		var retries sync.WaitGroup
		defer retries.Wait()
		for range 2 * turnsAtOnce {
			retries.Go(func() {
				if o, err := c.Begin(t.Context(), claimOf("running"), patience); o.GetCode() != fsm.Code_REPLAY {
					t.Errorf("a retry got %v, %v", o.GetCode(), err)
				}
			})
		}
		eventually.True(t, "a backlog", c.hasBacklog)
		nodes[0].put(nil)
		eventually.True(t, "the node to be ready", func() bool { return c.Ready() == nil })
		sentAt := time.Now()
		c.begin(t, "other", fsm.Code_GRANTED)
		if took := time.Since(sentAt); took > time.Second {
			t.Errorf("another claim took %v", took)
		}
		c.propose(t, fsm.Kind_COMPLETE, "running", running)
	})
}

// unplugged drops what is written to it while dead is set.
type unplugged struct {
	net.Conn
	dead *atomic.Bool
}

func (c unplugged) Write(b []byte) (int, error) { return lossy{c.Conn, c.dead}.Write(b) }

// The host at the link loses power. Later the load balancer sends new connections elsewhere.
func TestABacklogDoesNotReturnToADeadLinkBehindABalancer(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var dead, dropped atomic.Bool
		c := connect(t, startNodes(t, 1, viaLink, nil), func(cfg *Config) {
			defaultTimeout(cfg)
			cfg.dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
				conn, err := virtual.DialContext(ctx, network, addr)
				if err != nil || dropped.Load() {
					return conn, err
				}
				return unplugged{conn, &dead}, nil
			}
		})
		dead.Store(true)
		eventually.True(t, "the node to be unready", func() bool { return c.Ready() != nil })
		failed := make(chan int64, 1)
		go func() { failed <- c.claimMany(turnsAtOnce+50, 0, 0) }()
		eventually.True(t, "a backlog", c.hasBacklog)
		dropped.Store(true)
		droppedAt := time.Now()
		if n := <-failed; n > 0 || time.Since(droppedAt) > maxStall-time.Second {
			t.Errorf("%d claims failed, and the last ended after %v", n, time.Since(droppedAt))
		}
	})
}

// handshakes makes each new connection take 50 ms, and notes how many were being opened at a time.
type handshakes struct {
	mu        sync.Mutex
	now, most int
}

func (h *handshakes) tune(cfg *Config) {
	defaultTimeout(cfg)
	cfg.dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		h.add(1)
		defer h.add(-1)
		time.Sleep(50 * time.Millisecond)
		return virtual.DialContext(ctx, network, addr)
	}
}

// add returns the most so far.
func (h *handshakes) add(n int) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.now += n
	h.most = max(h.most, h.now)
	return h.most
}

func (h *handshakes) wantsFew(t *testing.T) {
	t.Helper()
	if most := h.add(0); most > maxConnecting+2 { // a check and a link are exempt
		t.Errorf("%d connections were being opened at a time", most)
	}
}

func TestCommandsBeyondAFullLinkOpenFewConnectionsAtATime(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes, h := startNodes(t, 1, viaLink, nil), new(handshakes)
		c := connect(t, nodes, h.tune)
		grant := c.begin(t, "k", fsm.Code_GRANTED)
		nodes[0].put(onCommands(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
			time.Sleep(100 * time.Millisecond)
			handler.ServeHTTP(w, r)
		}))
		var renewals sync.WaitGroup
		for range 1200 {
			renewals.Go(func() {
				if o, err := c.Propose(t.Context(), &fsm.Command{Kind: fsm.Kind_RENEW, Namespace: "default", Key: "k", Fence: grant.Record.Fence, Lease: 60_000}); o.GetCode() != fsm.Code_OK {
					t.Errorf("a renewal got %v, %v", o, err)
				}
			})
		}
		renewals.Wait()
		h.wantsFew(t)
	})
}

// A node without a quorum accepts no link, but gets claims, as they may be replays.
func TestABacklogOpensFewConnectionsAtATimeToANodeWithoutAQuorum(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes, h := startNodes(t, 1, viaLink, nil), new(handshakes)
		c := connect(t, nodes, h.tune)
		nodes[0].kill()
		eventually.True(t, "the node to be unready", func() bool { return c.Ready() != nil })
		failed := make(chan int64, 1)
		go func() { failed <- c.claimMany(turnsAtOnce+50, 0, 0) }()
		eventually.True(t, "a backlog", c.hasBacklog)
		nodes[0].put(unavailable)
		nodes[0].start()
		time.Sleep(time.Second)
		nodes[0].put(nil)
		if n := <-failed; n > 0 {
			t.Errorf("%d claims failed", n)
		}
		h.wantsFew(t)
	})
}

func TestABurstWithoutALinkOpensItsConnectionsAtOnce(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		h := new(handshakes)
		c := connect(t, startNodes(t, 1, viaRequests, nil), h.tune)
		c.begin(t, "before", fsm.Code_GRANTED)
		if n := c.claimMany(4*maxConnecting, 0, 0); n > 0 || h.add(0) < 3*maxConnecting {
			t.Errorf("%d claims failed, and %d connections were being opened at a time", n, h.add(0))
		}
	})
}
