package client_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// between returns a client of the test's node. The response to a call, such as "claim", is lost
// unless pass returns true.
func between(t *testing.T, pass func(call string) bool) *client.Client {
	t.Helper()
	proxy := proxyToNode(t)
	proxy.ModifyResponse = func(resp *http.Response) error {
		if !pass(path.Base(resp.Request.URL.Path)) {
			return errors.New("the response is lost")
		}
		return nil
	}
	proxy.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }
	s := virtual.NewServer(t, proxy)
	return dial(t, []string{s.URL})
}

// newOnce returns what works like the method Do of a sync.Once, whose mutex would stop virtual time.
func newOnce() func(func()) {
	first := make(chan bool, 1)
	first <- true
	return func(f func()) {
		if <-first {
			defer close(first)
			f()
		}
	}
}

// TestAGrantThatComesTooLateRunsNothing delays a grant until its lease has expired, and a retry has
// run elsewhere.
func TestAGrantThatComesTooLateRunsNothing(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		retry := func(cfg *client.MiddlewareConfig) { cfg.OnLapse = client.Retry }
		elsewhere := serve(t, created, retry)
		once := newOnce()
		s := serveOn(t, between(t, func(call string) bool {
			if call == "claim" {
				once(func() { elsewhere.post("late", "a", "Prefer: wait=30") })
			}
			return true
		}), created, retry, func(cfg *client.MiddlewareConfig) { cfg.Lease = 300 * time.Millisecond })
		s.post("late", "a", "Prefer: wait=5")
		s.ran(0)
		s.post("late", "a").is(201, "order a", true)
		elsewhere.ran(1)
	})
}

// before returns a client of the test's node. act is called before each call reaches the node, such
// as "claim". If it returns false, the client gets 503.
func before(t *testing.T, act func(call string, pass func()) bool) *client.Client {
	t.Helper()
	proxy := proxyToNode(t)
	s := virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if act(path.Base(r.URL.Path), func() { proxy.ServeHTTP(httptest.NewRecorder(), r.WithContext(t.Context())) }) {
			proxy.ServeHTTP(w, r)
		} else {
			say(503, unavailable)(w, r)
		}
	}))
	return dial(t, []string{s.URL})
}

// awaitUnknown waits until the lease of a key has expired.
func awaitUnknown(t *testing.T, key string) {
	c := dialOwn(t)
	eventually.True(t, "the lease to expire", func() bool {
		record, err := c.Get(patient(t), key, client.Linearizable)
		return err == nil && record.State == client.Unknown
	})
}

// TestAClaimThatExpiresOnItsWayIsReleased: no node responds until the lease has expired.
func TestAClaimThatExpiresOnItsWayIsReleased(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		once := newOnce()
		c := before(t, func(call string, pass func()) bool {
			responding := true
			if call == "claim" {
				once(func() {
					pass()
					awaitUnknown(t, "on-its-way")
					responding = false
				})
			}
			return responding
		})
		charge := func(context.Context, client.Claim) (string, error) { return "charged", nil }
		if got, err := client.Do(patient(t), c, "on-its-way", charge, client.DoOptions{Lease: 3 * time.Second}); got != "charged" || err != nil {
			t.Errorf("the result is %q, %v", got, err)
		}
	})
}

// TestRetriesGoOnWhileTheHandlerMayStillRun: no node renews the lease.
func TestRetriesGoOnWhileTheHandlerMayStillRun(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		begun := make(chan string, 2)
		end, letEnd := gate(t)
		s := serveOn(t, before(t, func(call string, _ func()) bool { return call != "renew" }), func(w http.ResponseWriter, r *http.Request) {
			claim, _ := client.ClaimFromContext(r.Context())
			begun <- claim.Key
			<-end
			created(w, r)
		}, func(cfg *client.MiddlewareConfig) { cfg.Lease = 3 * time.Second }) // a claim may take a third of it
		first := make(chan *got, 1)
		go func() { first <- s.post("outlives", "a") }()
		select {
		case key := <-begun:
			awaitUnknown(t, key)
		case g := <-first:
			t.Fatalf("the handler has not run: %+v", g)
		}
		if g := s.post("outlives", "a").refused(409, client.ErrOutcomeUnknown).has("Retry-After", "1"); !strings.Contains(g.body, `"retryable":true`) {
			t.Errorf("the response is %s", g.body)
		}
		letEnd()
		(<-first).is(201, "order a", false)
		s.post("outlives", "a").is(201, "order a", true)
		s.ran(1)
	})
}

// TestAClaimThatCannotBeRenewedIsGivenBack loses the first grant, so that a part of the lease is
// over when the client gets the second one.
func TestAClaimThatCannotBeRenewedIsGivenBack(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var claims atomic.Int64
		s := serveOn(t, between(t, func(call string) bool {
			return call != "renew" && (call != "claim" || claims.Add(1) > 1)
		}), created, func(cfg *client.MiddlewareConfig) { cfg.Lease = time.Second })
		s.post("not-held", "a").refused(503, client.ErrUnavailable)
		s.ran(0)
		serve(t, created).post("not-held", "a").is(201, "order a", false)
	})
}
