package clients

import (
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/eventually"
)

// testOverload: a client does not multiply the refusals of overloaded nodes.
func testOverload(t *testing.T, c *cluster, l language) {
	for name, test := range map[string]func(*testing.T, *cluster, language){
		"one try per Retry-After": testOneTryPerRetryAfter,
		"another call's refusals": testRefusalsOfAnotherCall,
		"a node with capacity":    testNodeWithCapacity,
		"beyond the timeout":      testRetryAfterBeyondTimeout,
		"slots":                   testRefusedCallsLeaveCapacity,
		"a lost claim":            testReleaseOutlastsRefusals,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, c, l)
		})
	}
}

func refuseFor(w http.ResponseWriter, seconds int64) {
	p := *protocol.Overloaded.With("nothing was stored")
	p.RetryAfter = seconds
	p.Write(w)
}

// refusal is a request that an overloaded node has got.
type refusal struct {
	at         time.Time
	from, body string
}

// overloadedNodes returns the addresses of nodes that refuse everything, and a function that lists their refusals so far.
func overloadedNodes(t *testing.T, n int, retryAfter int64) (addrs []string, refusals func() []refusal) {
	var mu sync.Mutex
	var all []refusal
	for range n {
		addrs = append(addrs, serve(t, func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			mu.Lock()
			all = append(all, refusal{time.Now(), r.RemoteAddr, string(body)})
			mu.Unlock()
			refuseFor(w, retryAfter)
		}))
	}
	return addrs, func() []refusal {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(all)
	}
}

func testOneTryPerRetryAfter(t *testing.T, c *cluster, l language) {
	nodes, refusals := overloadedNodes(t, 3, 2)
	l.start(t, c, map[string]any{"nodes": nodes, "timeout": "10m"}).ask("createResource", nil, 1)
	eventually.True(t, "five tries", func() bool { return len(refusals()) >= 5 })
	if tries := refusals(); tries[4].at.Sub(tries[2].at) < 3900*time.Millisecond {
		t.Errorf("after all nodes had refused it, the call made two more tries within %v", tries[4].at.Sub(tries[2].at))
	}
}

func testRefusalsOfAnotherCall(t *testing.T, c *cluster, l language) {
	nodes, refusals := overloadedNodes(t, 3, 30)
	w := l.start(t, c, map[string]any{"nodes": nodes, "timeout": "2900ms"}) // too short for a retry
	for range 3 {
		w.once("refused", nil, none).wants("threw Unavailable overloaded")
	}
	if w.end(); len(refusals()) != 3+1+1 { // a release would count too
		t.Errorf("three calls made %d tries", len(refusals()))
	}
}

func testNodeWithCapacity(t *testing.T, c *cluster, l language) {
	nodes, _ := overloadedNodes(t, 2, 30)
	withCapacity, _ := foreign(t, http.StatusForbidden, `{"type":"urn:onced:forbidden","detail":"no","retryable":false}`)
	w := l.start(t, c, map[string]any{"nodes": append(nodes, withCapacity), "timeout": "2900ms"})
	for range 6 {
		w.once("any", nil, none).wants("threw OncedError forbidden")
	}
}

func testRetryAfterBeyondTimeout(t *testing.T, c *cluster, l language) {
	nodes, refusals := overloadedNodes(t, 1, 30)
	l.start(t, c, map[string]any{"nodes": nodes, "timeout": "6s"}).ask("createResource", nil, 1).next()
	if tries := refusals(); len(tries) < 2 || tries[1].at.Sub(tries[0].at) < time.Second || tries[0].from != tries[1].from {
		t.Errorf("want a second try after a pause, on the same connection: %v", tries)
	}
}

// testRefusedCallsLeaveCapacity: a client has at most 512 calls in flight. In Python, a refused call keeps its thread and its slot.
func testRefusedCallsLeaveCapacity(t *testing.T, c *cluster, l language) {
	if l.name == "python" {
		l.run(t, "refused")
		return
	}
	const calls = 520
	nodes, refusals := overloadedNodes(t, 1, 30)
	w := l.start(t, c, map[string]any{"nodes": nodes, "timeout": "10m"})
	for i := range calls {
		w.ask("createResource", nil, i)
	}
	eventually.True(t, "all calls to be sent", func() bool {
		sent := map[string]bool{}
		for _, r := range refusals() {
			sent[r.body] = true
		}
		return len(sent) == calls
	})
}

// testReleaseOutlastsRefusals: a claim is granted unseen, and then a node that lags behind refuses its release. No other call succeeds.
func testReleaseOutlastsRefusals(t *testing.T, c *cluster, l language) {
	lost := &lateClaim{c: c, key: l.name + "-refused-release"}
	var tried, granted, read atomic.Bool
	node := serve(t, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case !tried.Swap(true):
			c.proxy().ServeHTTP(httptest.NewRecorder(), r)
			granted.Store(true)
			w.WriteHeader(http.StatusBadGateway)
		case path.Base(r.URL.Path) == "claim" && !read.Load():
			refuseFor(w, 30)
		default:
			read.Store(true)
			c.proxy().ServeHTTP(w, r)
		}
	})
	l.start(t, c, map[string]any{"nodes": []string{node}, "timeout": "6s"}).once(lost.key, options{"lease": "6s"}, none).next()
	eventually.True(t, "the key to be free", func() bool { return granted.Load() && lost.isFree() })
}
