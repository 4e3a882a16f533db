package remote

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

func defaultTimeout(cfg *Config) { cfg.Timeout = 0 }

// countDials is defaultTimeout, and counts the connections that are opened. Each takes handshake.
func countDials(opened *atomic.Int64, handshake time.Duration) func(*Config) {
	return func(cfg *Config) {
		defaultTimeout(cfg)
		cfg.dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := virtual.DialContext(ctx, network, addr)
			if err == nil {
				opened.Add(1)
				time.Sleep(handshake)
			}
			return conn, err
		}
	}
}

// claimMany claims n new keys, with a pause after each start. It returns how many were not granted.
func (c *Cluster) claimMany(n int, pause, wait time.Duration) int64 {
	var claims sync.WaitGroup
	var failed atomic.Int64
	for i := range n {
		claims.Go(func() {
			if o, _ := c.Begin(c.Context, claimOf(fmt.Sprint(i)), wait); o.GetCode() != fsm.Code_GRANTED {
				failed.Add(1)
			}
		})
		time.Sleep(pause)
	}
	claims.Wait()
	return failed.Load()
}

// More claims wait than a link takes. They may wait for 30 s, as on a payment route.
func TestClaimsWaitForTheQuorumOnOneLinkAndLetReplaysPass(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 3, viaLink, nil)
		var opened atomic.Int64
		c := connect(t, nodes, countDials(&opened, 0))
		c.propose(t, fsm.Kind_COMPLETE, "done", c.begin(t, "done", fsm.Code_GRANTED))
		time.Sleep(time.Second)
		nodes[1].kill()
		nodes[2].kill()
		eventually.True(t, "the last node to be unready", func() bool { return c.Ready() != nil })

		failed := make(chan int64, 1)
		go func() { failed <- c.claimMany(1500, 4*time.Millisecond, 30*time.Second) }()
		for range 8 {
			time.Sleep(time.Second)
			sentAt := time.Now()
			c.begin(t, "done", fsm.Code_REPLAY)
			if took := time.Since(sentAt); took > 100*time.Millisecond {
				t.Errorf("a replay took %v", took)
			}
		}
		if n := opened.Load(); n > 50 {
			t.Errorf("the gateway has opened %d connections", n)
		}
		nodes[1].start()
		nodes[1].awaitReady()
		backAt := time.Now()
		if n := <-failed; n > 0 || time.Since(backAt) > 2*time.Second {
			t.Errorf("%d claims failed, and the last ended %v after the quorum was back", n, time.Since(backAt))
		}
	})
}

// The node has restarted, so its link is gone. A new connection takes a while, as with TLS and little CPU.
func TestABacklogOpensFewConnectionsToARestartedNode(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		nodes := startNodes(t, 1, via, nil)
		var opened atomic.Int64
		c := connect(t, nodes, countDials(&opened, 200*time.Millisecond))
		c.begin(t, "before", fsm.Code_GRANTED)
		nodes[0].kill()
		eventually.True(t, "the node to be unready", func() bool { return c.Ready() != nil })
		failed := make(chan int64, 1)
		go func() { failed <- c.claimMany(2*turnsAtOnce, 0, 0) }()
		eventually.True(t, "a backlog", c.hasBacklog)
		nodes[0].start()
		if n := <-failed; n > 0 {
			t.Errorf("%d claims failed", n)
		}
		if n := opened.Load(); via == viaLink && n > 20 {
			t.Errorf("the gateway has opened %d connections", n)
		}
	})
}

func TestABacklogDoesNotWaitForALinkThatFailedBefore(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		m := startNodes(t, 1, viaLink, nil)[0]
		var drops atomic.Bool
		drops.Store(true)
		c, log := behind(t, m, &drops, nil)
		eventually.True(t, "the link to fail", func() bool { return log.has("commands cannot share a connection") })
		m.put(unavailable)
		eventually.True(t, "the node to be unready", func() bool { return c.Ready() != nil })
		var claims sync.WaitGroup
		defer claims.Wait()
		claims.Go(func() { c.claimMany(2*turnsAtOnce, 0, 0) })
		eventually.True(t, "a backlog", c.hasBacklog)
		m.put(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
			if r.Method == http.MethodPost { // so that the backlog lasts
				time.Sleep(2 * checkInterval)
			}
			handler.ServeHTTP(w, r)
		})
		defer m.put(nil)
		backAt := time.Now()
		eventually.True(t, "the node to be ready", func() bool { return c.Ready() == nil })
		if took := time.Since(backAt); took > 2*checkInterval {
			t.Errorf("the node was found ready after %v", took)
		}
	})
}

// The load balancer chooses a node for each connection, and drops the first node once that is unready.
func TestALinkToAPartitionedNodeBehindABalancerIsReplaced(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		s := startIsland(t, viaLink)
		defer close(s.mended)
		first := s.nodes[0].node
		c := connect(t, s.nodes[:1], func(cfg *Config) {
			defaultTimeout(cfg)
			cfg.dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if first.Ready() != nil {
					addr = s.nodes[1].addr
				}
				return virtual.DialContext(ctx, network, addr)
			}
		})
		s.cut.Store(true)
		eventually.True(t, "the first node to be unready", func() bool { return c.Ready() != nil })
		c.begin(t, "k", fsm.Code_GRANTED)
	})
}

// A check that times out is no fault while the node responds to a backlog: the gateway may be the slow one.
func TestALateCheckDoesNotTakeANodeFromItsBacklog(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 1, viaLink, nil)
		c := connect(t, nodes, nil)
		nodes[0].put(unavailable)
		eventually.True(t, "the node to be unready", func() bool { return c.Ready() != nil })
		var claims sync.WaitGroup
		defer claims.Wait()
		claims.Go(func() { c.claimMany(3*turnsAtOnce, 0, 0) })
		time.Sleep(100 * time.Millisecond)
		nodes[0].put(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
			if r.Method == http.MethodPost || c.Ready() == nil {
				time.Sleep(maxResponseTime + time.Second)
			}
			handler.ServeHTTP(w, r)
		})
		defer nodes[0].put(nil)
		eventually.True(t, "the node to be ready", func() bool { return c.Ready() == nil })
		for range 400 {
			time.Sleep(10 * time.Millisecond)
			if err := c.Ready(); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// Each command is slow, so the steady traffic needs more turns than there are.
func TestClaimsJoinABacklogAfterAnOutageButNotForever(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		const slow = 40 * time.Second
		nodes := startNodes(t, 1, viaLink, nil)
		c := connect(t, nodes, func(cfg *Config) { cfg.Timeout = 5 * slow })
		nodes[0].put(unavailable)
		eventually.True(t, "the node to be unready", func() bool { return c.Ready() != nil })
		var claims sync.WaitGroup
		defer claims.Wait()
		claims.Go(func() { c.claimMany(turnsAtOnce+50, 0, 0) })
		claims.Go(func() { c.claimMany(700, time.Second/7, 0) })
		time.Sleep(100 * time.Millisecond)
		nodes[0].put(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
			if r.Method == http.MethodPost {
				time.Sleep(slow)
			}
			handler.ServeHTTP(w, r)
		})
		defer nodes[0].put(nil)
		backAt := time.Now()
		timeInLine := func(key string, after time.Duration) time.Duration {
			time.Sleep(time.Until(backAt.Add(after)))
			sentAt := time.Now()
			c.begin(t, key, fsm.Code_GRANTED)
			return time.Since(sentAt) - slow
		}
		if timeInLine("early", 5*time.Second) < time.Second {
			t.Error("a claim skipped the line just after the outage")
		}
		if waited := timeInLine("late", maxRecovery+5*time.Second); waited > time.Second {
			t.Errorf("a claim waited in line for %v", waited)
		}
	})
}

func unavailable(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
	protocol.Unavailable.Write(w)
}

// grantUnseen has the node grant a claim, and returns that claim as the gateway has it after a lost response.
func (m *testNode) grantUnseen(key string) *fsm.Command {
	m.t.Helper()
	claim := claimOf(key)
	claim.AttemptId = "lost"
	if o, err := m.node.Begin(m.t.Context(), claim, 0); o.GetCode() != fsm.Code_GRANTED {
		m.t.Fatalf("claim of %s: %v, %v", key, o, err)
	}
	return claim
}

// isFree reports whether the key can be claimed.
func (m *testNode) isFree(key string) bool {
	rec := m.record(key)
	return rec == nil || rec.Released
}

func TestALostClaimIsReleasedAfterAnOutageOfAnyLength(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 1, viaLink, nil)
		c := connect(t, nodes, func(cfg *Config) { cfg.Timeout = 500 * time.Millisecond })
		claim := nodes[0].grantUnseen("k")
		nodes[0].kill()
		c.releaseLost(claim, 0)
		time.Sleep(15 * time.Minute)
		nodes[0].start()
		nodes[0].awaitReady()
		eventually.True(t, "the claim to be released", func() bool { return nodes[0].isFree("k") })
	})
}

func TestTheFirstAndLastLostClaimsDoNotWaitForThoseInBetween(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 1, viaLink, nil)
		c := connect(t, nodes, nil)
		nodes[0].put(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
			time.Sleep(200 * time.Millisecond)
			handler.ServeHTTP(w, r)
		})
		defer nodes[0].put(nil)
		c.releaseLost(nodes[0].grantUnseen("first"), 0)
		for range 10 * releasesAtOnce { // their reads take 2 s
			c.releaseLost(&fsm.Command{Namespace: "default", Key: "between", AttemptId: "lost"}, 0)
		}
		c.releaseLost(nodes[0].grantUnseen("last"), 0)
		time.Sleep(time.Second)
		if !nodes[0].isFree("first") || !nodes[0].isFree("last") {
			t.Error("a key is still claimed")
		}
	})
}

func TestCloseReleasesALostClaimThatWasGrantedLate(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 1, viaLink, nil)
		c := connect(t, nodes, nil)
		c.releaseLost(&fsm.Command{Namespace: "default", Key: "k", AttemptId: "lost", NotAfter: c.Now() + patience.Milliseconds()}, 0)
		time.Sleep(time.Second) // the first read finds nothing
		nodes[0].grantUnseen("k")
		c.Close()
		if !nodes[0].isFree("k") {
			t.Error("the key is still claimed")
		}
	})
}

// This test measures the whole process, so it is not parallel.
func TestLostClaimsTakeBoundedMemoryAndTheFirstAndLastAreKept(t *testing.T) {
	inUse := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc + m.StackInuse)
	}
	virtual.Test(t, func(t *testing.T) {
		c := connect(t, nil, nil)
		const claims = 300_000
		before := inUse()
		for i := range claims {
			c.releaseLost(claimOf(fmt.Sprint(i)), 0)
			if i%50_000 == 49_999 {
				if grown := (inUse() - before) >> 20; grown > 16 {
					t.Fatalf("%d lost claims take %d MiB", i+1, grown)
				}
			}
		}
		synctest.Wait()
		kept := map[string]bool{}
		for l := c.lost.next(false); l != nil; l = c.lost.next(false) {
			kept[l.places[0].Key] = true
		}
		for i := range 8_000 {
			first, last := fmt.Sprint(releasesAtOnce+1+i), fmt.Sprint(claims-1-i) // the very first are being looked up
			if !kept[first] || !kept[last] {
				t.Fatalf("claim %s or %s is forgotten", first, last)
			}
		}
	})
}
