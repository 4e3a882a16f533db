package system

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/released"
)

// The routes of a shop that has never stated a key scope, and the same after the upgrade step.
const (
	unstatedRoutes = `routes: [{path: /charges, preset: payment}, {path: /hooks, preset: webhook}]`
	statedRoutes   = `{namespace: authorization, routes: [{path: /charges, preset: payment}, {path: /hooks, preset: webhook}, {path: /signup, namespace: optional-authorization}]}`
)

// scopedRequest is a kind of request whose retries 0.19.0 recognizes. renewed is a later token of the same caller, or "".
type scopedRequest struct{ path, keyPrefix, token, renewed string }

var scopedRequests = []scopedRequest{
	{"/orders", "order", "Bearer one", ""},
	{"/orders", randomKey, "Bearer one", "Bearer two"},
	{"/orders", "order", jwtOfAnn + "one", jwtOfAnn + "two"},
	{"/charges", "order", "Bearer one", ""},
	{"/charges", "order", jwtOfAnn + "one", jwtOfAnn + "two"},
	{"/charges", randomKey, "Bearer one", "Bearer two"},
	{"/hooks", "evt", "", ""},
	{"/signup", randomKey, "", ""},
}

func TestStatingTheFormerDefaultScopeMovesNoKey(t *testing.T) {
	t.Parallel()
	released.Need(t)
	old := ofRelease(released.Named("0.19.0"))
	built(t, binary)
	c, sidecars := newProcesses(t, 3), newProcesses(t, 2)
	c.binary, sidecars.binary = old, old
	for i := range c.nodes {
		c.start(i)
	}
	c.awaitReady()
	c.awaitLevel(released.Named("0.19.0").Level)
	s := &scopedLoad{gated: &gated{processes: c, up: startUpstream(t), addrs: []string{freeAddr(t), freeAddr(t)}}}
	start := func(i int, routes string) { // the lease is long, so that no claim expires on a slow machine
		s.startGateway(sidecars, i, s.addrs[i], "--service", "shop", "--gateway-lease", "1m", "--config", writeFile(t, routes))
	}
	start(0, unstatedRoutes)
	start(1, unstatedRoutes)
	sidecars.awaitReady()

	stop := s.start(3)
	defer stop()
	s.awaitMore()
	for i := range c.nodes {
		c.replace(i, binary)
		s.awaitMore()
	}
	sidecars.binary = binary
	for i := range s.addrs {
		sidecars.mustTerminate(i)
		start(i, unstatedRoutes)
		if status, log := sidecars.awaitExit(i), sidecars.nodes[i].Log.String(); status != exitSettings || !strings.Contains(log, "keep its keys with `namespace: authorization`") {
			t.Fatalf("without a key scope, the sidecar exits with %d", status)
		}
		start(i, statedRoutes)
		sidecars.awaitReady()
		s.awaitMore()
	}
	stop()
	for n := range s.done.Load() {
		s.retry(n)
	}
	if hits := len(s.up.hits("")); hits != int(s.done.Load()) {
		t.Errorf("the service ran %d requests for %d keys", hits, s.done.Load())
	}
}

// scopedLoad sends numbered requests, and retries each at both sidecars: at once, and again much later.
type scopedLoad struct {
	*gated
	next, done atomic.Int64
}

func (s *scopedLoad) start(workers int) (stop func()) {
	var stopped atomic.Bool
	var running sync.WaitGroup
	for range workers {
		running.Go(func() {
			for !stopped.Load() && !s.t.Failed() {
				n := s.next.Add(1) - 1
				r, key := scopedRequestOf(n)
				if a := s.respond(int(n/int64(len(scopedRequests))), r.path, key, r.token); a.status != http.StatusCreated || a.body != "run 1 of "+key {
					s.t.Errorf("%s got %d %s, %v", key, a.status, a.body, a.err)
				}
				s.retry(n)
				s.retry(n / 2)
				s.done.Add(1)
			}
		})
	}
	return func() { stopped.Store(true); running.Wait() }
}

func (s *scopedLoad) awaitMore() {
	want := s.done.Load() + 4*int64(len(scopedRequests))
	eventually.True(s.t, "more requests", func() bool { return s.done.Load() >= want || s.t.Failed() })
}

func scopedRequestOf(n int64) (scopedRequest, string) {
	r := scopedRequests[n%int64(len(scopedRequests))]
	return r, fmt.Sprint(r.keyPrefix, "-", n)
}

func (s *scopedLoad) retry(n int64) {
	r, key := scopedRequestOf(n)
	for i := range s.addrs {
		if a := s.respond(i, r.path, key, r.token); a.status != http.StatusCreated || a.body != "run 1 of "+key {
			s.t.Errorf("the retry of %s got %d %s, %v", key, a.status, a.body, a.err)
		}
		if r.renewed == "" {
			continue
		}
		if a := s.respond(i, r.path, key, r.renewed); !a.is(http.StatusConflict, "credential-changed") {
			s.t.Errorf("the retry of %s with a renewed token got %d %s, %v", key, a.status, a.body, a.err)
		}
	}
}

// respond sends a request to sidecar i, and then to each in turn until it gets a final response.
func (s *scopedLoad) respond(i int, path, key, token string) (a *reply) {
	var header []string
	if token != "" {
		header = []string{"Authorization", token}
	}
	_ = eventually.NoError(func() error { // the caller checks the last response
		a = s.send(i%len(s.addrs), path, key, header...)
		i++
		if a.err != nil || slices.Contains([]int{http.StatusServiceUnavailable, http.StatusGatewayTimeout}, a.status) || a.is(http.StatusConflict, "in-progress") {
			return fmt.Errorf("%d: %v", a.status, a.err)
		}
		return nil
	})
	return a
}
