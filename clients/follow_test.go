package clients

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/process"
	"github.com/onced/onced/internal/tests/released"
)

// gets checks the next resources of a follower.
func (c *call) gets(resources ...resource) {
	c.w.t.Helper()
	for _, want := range resources {
		var got resource
		if err := json.Unmarshal([]byte(encode(c.wants("got").Value)), &got); err != nil || !got.is(want) {
			c.w.t.Fatalf("%s: the follower got %+v, want %+v: %v", c.w.cmd, got, want, err)
		}
	}
}

func (r resource) is(other resource) bool {
	return r.ID == other.ID && encode(r.Data) == encode(other.Data) && r.ExpiresAt.Equal(other.ExpiresAt)
}

// stop aborts or cancels a follower.
func (c *call) stop() {
	c.w.t.Helper()
	c.finish(outcome{})
	c.wants("returned null")
}

// testHoldsAndFollowers has a cluster of its own, whose leader hangs and then dies.
func testHoldsAndFollowers(t *testing.T, languages []language) {
	nodes := process.StartCluster(t, 3, "--unique", "event+lower(seat)")
	var workers []*worker
	var orders []resource
	for _, l := range languages {
		w := l.start(t, clusterOf(nodes), nil)
		workers, orders = append(workers, w), append(orders, testHold(t, w, l.name))
	}
	var followers []*call
	for _, w := range workers {
		if listed := w.ask("resources", options{"after": orders[0].ID}).returns().Resources; len(listed) != len(orders)-1 || !listed[0].is(orders[1]) {
			t.Errorf("after the first of %+v, it lists %+v", orders, listed)
		}
		follower := w.ask("follow", nil)
		follower.gets(orders...)
		followers = append(followers, follower)
	}
	createAtEachNode := func() { // a follower that takes the nodes in turn meets each of them too
		for i := range nodes {
			created := workers[i%len(workers)].ask("createResource", options{"expiresIn": "1h"}, i).returns()
			for _, follower := range followers {
				follower.gets(created)
			}
		}
	}
	leader := leaderOf(t, nodes)
	for _, signal := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGKILL} {
		if err := leader.Cmd.Process.Signal(signal); err != nil {
			t.Fatal(err)
		}
		createAtEachNode()
	}
	for i, follower := range followers {
		follower.stop()
		left := workers[i].ask("follow", options{"after": orders[0].ID}, orders[1].ID)
		left.gets(orders[1])
		left.wants("returned null")
		workers[i].end()
	}
}

// testHold turns a seat's hold into an order, and returns the order.
func testHold(t *testing.T, w *worker, event string) resource {
	seat := map[string]any{"event": event, "seat": "A7"}
	hold := w.ask("createResource", options{"key": event, "expiresIn": "24h"}, seat).returns()
	if time.Until(hold.ExpiresAt).Round(time.Hour) != 24*time.Hour {
		t.Errorf("%s: the hold is %+v", event, hold)
	}
	for _, same := range []*call{
		w.ask("createResource", options{"key": event, "expiresIn": "1h"}, seat),
		w.ask("getResource", nil, hold.ID),
		w.ask("findResource", nil, "event+lower(seat)", event, "a7"),
	} {
		if got := same.returns(); !got.is(hold) {
			t.Errorf("%s: got %+v, want %+v", event, got, hold)
		}
	}
	w.ask("findResource", nil, "event+lower(seat)", event).wants("threw OncedError bad-request")
	order := w.ask("createResource", options{"replaces": hold.ID}, seat).returns()
	if e := w.ask("createResource", options{"replaces": hold.ID}, 1).wants("threw ResourceGone resource-gone"); e.ResourceID != hold.ID || !order.ExpiresAt.IsZero() {
		t.Errorf("%s: the order is %+v, and its rival gets %#v", event, order, e)
	}
	return order
}

// testFollowerOutlastsItsTimeout: no request is served for 2 s.
func testFollowerOutlastsItsTimeout(t *testing.T, c *cluster, l language) {
	w := l.start(t, c, nil)
	first, second := w.ask("createResource", nil, 1).returns(), w.ask("createResource", nil, 2).returns()
	var tries atomic.Int64
	var began atomic.Pointer[time.Time]
	proxy := c.proxy()
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		began.CompareAndSwap(nil, new(time.Now()))
		switch {
		case time.Since(*began.Load()) > 2*time.Second:
			proxy.ServeHTTP(w, r)
		case tries.Add(1)%2 == 0:
			panic(http.ErrAbortHandler)
		default:
			w.WriteHeader(http.StatusBadGateway)
		}
	}))
	t.Cleanup(node.Close)
	follower := l.start(t, c, map[string]any{"nodes": []string{node.URL}, "timeout": "100ms"}).ask("follow", options{"after": first.ID}, second.ID)
	e := follower.next()
	for e.Event == "got" { // other tests create resources too
		e = follower.next()
	}
	if e.Event != "returned" || tries.Load() > 50 {
		t.Errorf("after %d tries: %s: %s", tries.Load(), e, e.Message)
	}
}

// testFollowerDoesNotSpin: a node sends its empty pages without waiting.
func testFollowerDoesNotSpin(t *testing.T, l language) {
	var requests atomic.Int64
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		w.Header().Set("Preference-Applied", r.Header.Get("Prefer"))
		_, _ = io.WriteString(w, `{"resources":[]}`)
	}))
	t.Cleanup(node.Close)
	began := time.Now()
	follower := l.start(t, &cluster{}, map[string]any{"nodes": []string{node.URL}}).ask("follow", nil)
	eventually.True(t, "a second request", func() bool { return requests.Load() >= 2 })
	if took := time.Since(began); took < 900*time.Millisecond {
		t.Errorf("it asks again within %v", took)
	}
	follower.stop()
}

// testIdleFollower: a request that waits at a running node is not given up, until its follower stops.
func testIdleFollower(t *testing.T, l language) {
	var began, ended, probes atomic.Int64
	idle := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if isProbe(r) {
			probes.Add(1)
			return
		}
		began.Add(1)
		<-r.Context().Done()
		ended.Add(1)
	})
	first, second := httptest.NewServer(idle), httptest.NewServer(idle)
	t.Cleanup(first.Close)
	t.Cleanup(second.Close)
	w, started := l.start(t, &cluster{}, map[string]any{"nodes": []string{first.URL, second.URL}}), time.Now()
	follower := w.ask("follow", nil)
	eventually.True(t, "two probes", func() bool { return probes.Load() >= 2 })
	follower.stop()
	eventually.True(t, "the request to end", func() bool { return ended.Load() == began.Load() })
	// After 15 s, a resend is right.
	if took := time.Since(started); took < 15*time.Second && (began.Load() != 1 || took < 2*time.Second) {
		t.Errorf("it made %d requests and %d probes in %v", began.Load(), probes.Load(), took)
	}
}

// testRefusedFollower: an error that no retry can mend ends a follower.
func testRefusedFollower(t *testing.T, plain, secure *cluster, l language) {
	l.start(t, plain, nil).ask("follow", options{"after": "order-7"}).wants("threw OncedError bad-request")
	node, _ := plain.faulty(t, map[string]fault{"resources": {notFound, always}})
	l.start(t, plain, map[string]any{"nodes": []string{node}}).ask("follow", nil).wants("threw OncedError")
	if l.name == "do" { // its worker has no TLS
		return
	}
	l.start(t, &cluster{}, map[string]any{"nodes": secure.nodes, "caFile": secure.config["caFile"]}).ask("follow", nil).wants("threw OncedError unauthenticated")
	untrusting := l.start(t, &cluster{}, map[string]any{"nodes": []string{"https://" + secure.nodes[0]}})
	if e := untrusting.ask("follow", nil).wants("threw Unavailable unavailable"); !strings.Contains(e.Message, "certificate") {
		t.Errorf("the error is %s", e.Message)
	}
}

// testNodeWithoutFollowers: a node of 0.19.0 refuses the options of a hold, and its page must not reach a follower.
func testNodeWithoutFollowers(t *testing.T, languages []language) {
	released.Need(t)
	binary, err := released.Named("0.19.0").Build("./cmd/onced")
	if err != nil {
		t.Fatal(err)
	}
	older := process.NewCluster(t, 2) // the second address refuses connections
	if err := older[0].Serve(binary, "--peers", older[:1].Peers()); err != nil {
		t.Fatal(err)
	}
	if err := older[0].AwaitReady(); err != nil {
		t.Fatal(err)
	}
	for _, l := range languages {
		w := l.start(t, clusterOf(older), nil)
		kept := w.ask("createResource", nil, 1).returns()
		for _, refused := range []*call{w.ask("follow", nil), w.ask("createResource", options{"replaces": kept.ID}, 1), w.ask("createResource", options{"expiresIn": "1h"}, 1)} {
			if e := refused.wants("threw OncedError conflict"); !strings.Contains(e.Message, "upgrade all nodes") {
				t.Errorf("%s: the error is %s", l.name, e.Message)
			}
		}
	}
}
