package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"
	"weak"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// lateLine is a network that holds the first request back until deliver is called. While it is down, requests
// fail at once, or get no response if it hangs.
type lateLine struct {
	next         http.RoundTripper
	hangs        bool
	down         atomic.Bool
	first        atomic.Pointer[http.Request]
	posts, reads atomic.Int32 // about the key "order"
}

func dialLateLine(t *testing.T, hangs bool) (*client.Client, *lateLine) {
	l := &lateLine{next: virtual.Transport(t), hangs: hangs}
	l.down.Store(true)
	return dialOwn(t, sendsWith(l.send), func(cfg *client.Config) { cfg.Timeout = 10 * time.Second }), l
}

func (l *lateLine) send(r *http.Request) (*http.Response, error) {
	if strings.HasSuffix(r.URL.Path, "order") {
		l.reads.Add(1)
	} else if strings.Contains(r.URL.Path, "order/") {
		l.posts.Add(1)
	}
	if !l.down.Load() {
		return l.next.RoundTrip(r)
	}
	body, _ := io.ReadAll(r.Body)
	held := r.Clone(context.Background())
	held.Body = io.NopCloser(bytes.NewReader(body))
	l.first.CompareAndSwap(nil, held)
	if l.hangs {
		<-r.Context().Done()
	}
	return nil, errors.New("the network is down")
}

func (l *lateLine) deliver(t *testing.T) {
	t.Helper()
	resp, err := l.next.RoundTrip(l.first.Load())
	if err != nil || resp.StatusCode != http.StatusCreated {
		t.Fatalf("the late claim was not granted: %v, %v", resp, err)
	}
	resp.Body.Close()
}

// job has the same times as the middleware: on a lateLine, its claim fails after 10 s, and its release after 25 s.
func job(t *testing.T, c *client.Client, key string, want error) {
	t.Helper()
	if err := c.Do(t.Context(), key, returning(nil), client.DoOptions{Lease: 15 * time.Second, Wait: -1}); !errors.Is(err, want) {
		t.Fatalf("%s: %v, want %v", key, err, want)
	}
}

func TestAClaimIsReleasedAfterALongOutage(t *testing.T) {
	virtual.Run(t, "Do, whose lease has expired", func(t *testing.T) {
		c, line := dialLateLine(t, false)
		job(t, c, "order", client.ErrUnavailable)
		line.deliver(t)
		time.Sleep(90 * time.Second)
		line.down.Store(false)
		job(t, c, "other", nil)
		time.Sleep(3 * time.Second)
		job(t, c, "order", nil)
	})
	virtual.Run(t, "the middleware, and a second outage during the recheck", func(t *testing.T) {
		c, line := dialLateLine(t, false)
		s := serveOn(t, c, created)
		s.post("order", "a").refused(503, client.ErrUnavailable)
		time.Sleep(20 * time.Second)
		line.deliver(t)
		line.down.Store(false)
		job(t, c, "other", nil)
		line.down.Store(true)
		time.Sleep(10 * time.Second)
		line.down.Store(false)
		job(t, c, "another", nil)
		time.Sleep(3 * time.Second)
		s.post("order", "a").is(201, "order a", false)
	})
}

func TestARetryOfTheSameKeyStartsTheRecheck(t *testing.T) {
	for want, after := range map[client.Code]time.Duration{client.ErrInProgress: 0, client.ErrOutcomeUnknown: 20 * time.Second} {
		virtual.Run(t, string(want), func(t *testing.T) {
			c, line := dialLateLine(t, false)
			job(t, c, "order", client.ErrUnavailable)
			time.Sleep(20 * time.Second) // until the release has failed
			line.deliver(t)
			time.Sleep(after)
			line.down.Store(false)
			job(t, c, "order", want)
			time.Sleep(3 * time.Second)
			job(t, c, "order", nil)
		})
	}
}

func TestAClaimThatItsReleaseHasOvertakenIsReleasedToo(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, line := dialLateLine(t, true)
		time.AfterFunc(9*time.Second, func() { line.down.Store(false) }) // during the last try
		job(t, c, "order", client.ErrUnavailable)
		time.Sleep(time.Second)
		line.deliver(t)
		time.Sleep(2 * time.Second)
		job(t, c, "order", nil)
	})
}

// A call finds its own expired grant. Its release is refused until the call has failed, as if it had waited for a slot.
func TestAnExpiredGrantIsReleasedAfterItsCallHasFailed(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		next := virtual.Transport(t)
		var granted, failed, released atomic.Bool
		c := dialOwn(t, func(cfg *client.Config) { cfg.Timeout = 30 * time.Second }, sendsWith(func(r *http.Request) (*http.Response, error) {
			switch releases := strings.HasSuffix(r.URL.Path, "/release"); {
			case !granted.Swap(true):
				if resp, err := next.RoundTrip(r); err == nil {
					resp.Body.Close()
				}
				awaitUnknown(t, "order")
				return nil, errors.New("the response is lost")
			case releases && !failed.Load():
				w := httptest.NewRecorder()
				say(503, overloaded, "Retry-After: 1")(w, r)
				return w.Result(), nil
			case releases:
				released.Store(true)
			case released.Load() && r.Method == http.MethodPost:
				t.Error("the key was claimed after its release")
			}
			return next.RoundTrip(r)
		}))
		job(t, c, "order", client.ErrOverloaded)
		failed.Store(true)
		time.Sleep(5 * time.Second)
		job(t, dialOwn(t), "order", nil)
	})
}

// The grant after that release is lost too, and expires. The call gives up, but leaves the key free.
func TestTwoExpiredGrantsInARowAreReleased(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		next := virtual.Transport(t)
		var lost atomic.Int32
		c := dialOwn(t, func(cfg *client.Config) { cfg.Timeout = time.Minute }, sendsWith(func(r *http.Request) (*http.Response, error) {
			resp, err := next.RoundTrip(r)
			if err != nil || resp.StatusCode != http.StatusCreated || lost.Add(1) > 2 {
				return resp, err
			}
			resp.Body.Close()
			awaitUnknown(t, "order")
			return nil, errors.New("the response is lost")
		}))
		job(t, c, "order", client.ErrOutcomeUnknown)
		time.Sleep(5 * time.Second)
		job(t, dialOwn(t), "order", nil)
	})
}

func TestARecheckLeavesOtherKeysAlone(t *testing.T) {
	for name, tt := range map[string]struct {
		holder client.OnLapse
		posts  int32
	}{"free": {}, "held with Retry": {client.Retry, 0}, "held with Block": {client.Block, 1}} {
		virtual.Run(t, name, func(t *testing.T) {
			c, line := dialLateLine(t, false)
			if tt.holder != "" {
				if _, err := dialOwn(t).Claim(t.Context(), "order", client.ClaimOptions{Lease: time.Second, OnLapse: tt.holder}); err != nil {
					t.Fatal(err)
				}
			}
			job(t, c, "order", client.ErrUnavailable)
			time.Sleep(20 * time.Second)
			line.down.Store(false)
			line.posts.Store(0)
			for _, key := range []string{"other", "another"} {
				job(t, c, key, nil)
				time.Sleep(3 * time.Second)
			}
			if line.reads.Load() != 1 || line.posts.Load() != tt.posts {
				t.Errorf("%d reads and %d writes, want 1 and %d", line.reads.Load(), line.posts.Load(), tt.posts)
			}
		})
	}
}

func TestARecheckDoesNotKeepTheRequest(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, _ := dialLateLine(t, false)
		r := httptest.NewRequest(http.MethodPost, "/orders", strings.NewReader("a large body"))
		r.Header.Set("Authorization", "Bearer customer")
		r.Header.Set("Idempotency-Key", "order")
		request := weak.Make(r)
		client.Middleware(c, client.MiddlewareConfig{Namespace: oneUser, Log: slog.New(slog.DiscardHandler)})(http.NotFoundHandler()).ServeHTTP(httptest.NewRecorder(), r)
		time.Sleep(20 * time.Second) // until the release has failed
		if runtime.GC(); request.Value() != nil {
			t.Error("the request is still in memory")
		}
	})
}

func TestShutdownDoesNotWaitForARecheck(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, line := dialLateLine(t, false)
		job(t, c, "order", client.ErrUnavailable)
		began := time.Now()
		if err := c.Shutdown(t.Context()); err != nil || time.Since(began) > 15*time.Second {
			t.Errorf("Shutdown took %v: %v", time.Since(began), err)
		}
		line.down.Store(false)
		if _, err := c.CreateResource(t.Context(), 1, client.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
		if time.Sleep(5 * time.Second); line.reads.Load() != 0 {
			t.Error("the key was read after Shutdown")
		}
	})
}

// ledger is what a service has stored about the attempts at a key: the last one that charged, and
// the response about it.
type ledger struct {
	asked  atomic.Int64
	settle func(asked int64, lost client.Claim) (*client.Response, error)
}

// serve starts a service whose Settle responds from l.
func (l *ledger) serve(t *testing.T, h http.HandlerFunc, change ...func(*client.MiddlewareConfig)) *service {
	t.Helper()
	return serve(t, h, append([]func(*client.MiddlewareConfig){func(cfg *client.MiddlewareConfig) {
		cfg.Route, cfg.SettleContext = t.Name(), t.Context()
		cfg.Settle = func(_ context.Context, lost client.Claim) (*client.Response, error) {
			return l.settle(l.asked.Add(1), lost)
		}
	}}, change...)...)
}

// TestSettleIsAskedAboutErrors has a handler response 500 after it has charged.
func TestSettleIsAskedAboutErrors(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		for said, status := range map[string]int{"charged": 201, "a bug": 500} {
			l := &ledger{settle: func(int64, client.Claim) (*client.Response, error) {
				return &client.Response{Status: status, Body: []byte(said)}, nil
			}}
			s := l.serve(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(500) }, func(cfg *client.MiddlewareConfig) { cfg.Unknown = []int{500} })
			key := fmt.Sprint("settle-error-", status)
			s.post(key, "a").refused(504, client.ErrOutcomeUnknown)
			s.post(key, "a").is(status, said, true)
			s.post(key, "a").is(status, said, true)
			s.ran(1)
			if n := l.asked.Load(); n != 1 {
				t.Errorf("Settle was asked %d times", n)
			}
		}
	})
}

var errNotKnown = errors.New("the payment provider does not respond")

func charged(int64, client.Claim) (*client.Response, error) {
	return &client.Response{Status: 201, Body: []byte("charged")}, nil
}

func TestARetryFindsOutWhatBecameOfTheRequest(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		settle   func(int64, client.Claim) (*client.Response, error)
		status   int
		body     string
		replayed bool
		runs     int64
	}{
		"done":         {charged, 201, "charged", true, 1},
		"nothing-done": {func(int64, client.Claim) (*client.Response, error) { return nil, client.ErrNothingDone }, 201, "order a", false, 2},
		"known-later": {func(asked int64, lost client.Claim) (*client.Response, error) {
			if asked < 3 {
				return nil, errNotKnown
			}
			return charged(asked, lost)
		}, 201, "charged", true, 1},
	} {
		virtual.Run(t, name, func(t *testing.T) {
			l := &ledger{}
			var lost client.Claim
			var s *service
			s = l.serve(t, func(w http.ResponseWriter, r *http.Request) {
				if s.runs.Load() == 1 {
					lost, _ = client.ClaimFromContext(r.Context())
					panic(http.ErrAbortHandler)
				}
				created(w, r)
			})
			l.settle = func(asked int64, claim client.Claim) (*client.Response, error) {
				if claim.Key != lost.Key || claim.Fence != lost.Fence || claim.Attempt != lost.Attempt {
					t.Errorf("it is asked about %+v, not %+v", claim, lost)
				}
				return tt.settle(asked, claim)
			}
			// Because of the unusual spelling of the credential, the request claims two keys.
			s.post("settle-"+name, "a", "Authorization: bearer  t").refused(504, client.ErrOutcomeUnknown)
			s.post("settle-"+name, "a", "Authorization: Bearer t").is(tt.status, tt.body, tt.replayed)
			s.post("settle-"+name, "a", "Authorization: bearer  t").is(tt.status, tt.body, true)
			s.ran(tt.runs)
		})
	}
}

func TestARetryOfWhatIsStillUnknown(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		l := &ledger{settle: func(int64, client.Claim) (*client.Response, error) { return nil, errNotKnown }}
		s := l.serve(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, func(cfg *client.MiddlewareConfig) { cfg.ClaimTimeout = 2 * time.Second })
		s.post("settle-never", "a").refused(504, client.ErrOutcomeUnknown)
		s.post("settle-never", "a").refused(409, client.ErrOutcomeUnknown).has("Retry-After", "1")
		if l.asked.Load() < 2 {
			t.Error("it is not asked again")
		}
		s.ran(1)
	})
}

// TestNobodyIsAskedAboutARunThatIsAlive has a handler that exceeds its time limit.
func TestNobodyIsAskedAboutARunThatIsAlive(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		l := &ledger{settle: charged}
		end, letEnd := gate(t)
		s := l.serve(t, func(http.ResponseWriter, *http.Request) { <-end }, func(cfg *client.MiddlewareConfig) {
			cfg.HandlerTimeout, cfg.Lease = 200*time.Millisecond, 500*time.Millisecond
		})
		s.post("settle-alive", "a").refused(504, client.ErrOutcomeUnknown)
		s.post("settle-alive", "a", "Prefer: wait=1").refused(409, client.ErrInProgress) // for longer than the lease
		if l.asked.Load() > 0 {
			t.Error("Settle was asked about it")
		}
		letEnd()
		s.post("settle-alive", "a", "Prefer: wait=30").is(201, "charged", true)
		s.ran(1)
	})
}

// completesNothing stands for an outage that begins after the claim, and that renewals survive.
type completesNothing struct{ next http.RoundTripper }

func (c completesNothing) RoundTrip(r *http.Request) (*http.Response, error) {
	if strings.HasSuffix(r.URL.Path, "/complete") {
		return nil, errors.New("no node responds")
	}
	return c.next.RoundTrip(r)
}

// TestNobodyIsAskedAboutAStreamThatRuns has a stream that begins during an outage.
func TestNobodyIsAskedAboutAStreamThatRuns(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := dialOwn(t, func(cfg *client.Config) {
			cfg.HTTPClient, cfg.Timeout = &http.Client{Transport: completesNothing{virtual.Transport(t)}}, 200*time.Millisecond
		})
		end := make(chan struct{})
		s := serveOn(t, c, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream")
			w.WriteHeader(http.StatusOK)
			<-end
		}, func(cfg *client.MiddlewareConfig) {
			cfg.Lease, cfg.Route, cfg.SettleContext = 500*time.Millisecond, t.Name(), t.Context()
			cfg.Settle = func(context.Context, client.Claim) (*client.Response, error) { return charged(0, client.Claim{}) }
		})
		defer close(end)
		s.post("settle-stream", "a").refused(504, client.ErrOutcomeUnknown)
		s.post("settle-stream", "a", "Prefer: wait=1").refused(409, client.ErrInProgress) // for longer than the lease
	})
}

// TestKeysThatNobodyRetriesAreSettled starts a service whose last process died during a request.
func TestKeysThatNobodyRetriesAreSettled(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := dialOwn(t)
		lose := func(key, route string) {
			t.Helper()
			result, err := c.Claim(patient(t), key, client.ClaimOptions{OnLapse: client.Block, Route: route, Method: "POST", Path: "/charges"})
			if err == nil {
				_, err = c.Fail(patient(t), key, result.Claim.Fence)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		lose("abandoned-1", "payments")
		lose("abandoned-2", "mails")
		l := &ledger{settle: func(asked int64, lost client.Claim) (*client.Response, error) {
			if lost.Key != "abandoned-1" {
				t.Errorf("it is asked about %s", lost.Key)
			}
			if asked == 1 {
				panic("oh")
			}
			return charged(asked, lost)
		}}
		s := l.serve(t, created, func(cfg *client.MiddlewareConfig) { cfg.Route = "payments" })
		eventually.True(t, "the key to be settled", func() bool {
			record, err := c.Get(patient(t), "abandoned-1", "")
			return err == nil && record.State == client.Completed && string(record.Response.Body) == "charged"
		})
		if record, err := c.Get(patient(t), "abandoned-2", ""); err != nil || record.State != client.Unknown || record.Path != "/charges" || record.Route != "mails" {
			t.Errorf("the key of another route: %+v, %v", record, err)
		}
		s.ran(0)
	})
}

// TestAnAttemptFromBeforeSettleIsLeftToAPerson gives a service a Settle while a key is unknown,
// about which the service has stored nothing.
func TestAnAttemptFromBeforeSettleIsLeftToAPerson(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		before := serve(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
		before.post("settle-before", "a").refused(504, client.ErrOutcomeUnknown)
		l := &ledger{settle: func(int64, client.Claim) (*client.Response, error) { return nil, client.ErrNothingDone }}
		s := l.serve(t, created, func(cfg *client.MiddlewareConfig) { cfg.ClaimTimeout = time.Second })
		s.post("settle-before", "a").refused(409, client.ErrOutcomeUnknown)
		if l.asked.Load() > 0 {
			t.Error("Settle was asked about it")
		}
		s.ran(0)
	})
}

func TestAnOverdueCheckGetsItsTime(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := dialOwn(t)
		for _, later := range []time.Duration{9 * time.Second, time.Minute} {
			key := fmt.Sprint("order-", later)
			_ = c.Do(t.Context(), key, returning(errors.New("the bank responded with 500")))
			_ = c.Do(t.Context(), key, returning(nil), client.DoOptions{Wait: -1, Settle: func(context.Context, client.Claim) (*client.Response, error) {
				return nil, errors.New("not known yet")
			}})
			time.Sleep(later)
			var got atomic.Int64
			err := c.Do(t.Context(), key, returning(nil), client.DoOptions{Wait: -1, Settle: func(ctx context.Context, _ client.Claim) (*client.Response, error) {
				deadline, _ := ctx.Deadline()
				got.Store(int64(time.Until(deadline)))
				return client.JSON("paid")
			}})
			if left := time.Duration(got.Load()); left < 9*time.Second || err != nil {
				t.Errorf("%v after the last check, Settle got %v instead of 10s; the call failed: %t", later, left, err != nil)
			}
		}
	})
}
