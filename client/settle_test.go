package client_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// ledger is what a service has stored about the attempts at a key: the last one that charged, and
// the answer about it.
type ledger struct {
	asked  atomic.Int64
	settle func(asked int64, lost client.Claim) (*client.Response, error)
}

// serve starts a service whose Settle answers from l.
func (l *ledger) serve(t *testing.T, h http.HandlerFunc, change ...func(*client.MiddlewareConfig)) *service {
	t.Helper()
	return serve(t, h, append([]func(*client.MiddlewareConfig){func(cfg *client.MiddlewareConfig) {
		cfg.Route, cfg.SettleContext = t.Name(), t.Context()
		cfg.Settle = func(_ context.Context, lost client.Claim) (*client.Response, error) {
			return l.settle(l.asked.Add(1), lost)
		}
	}}, change...)...)
}

// TestSettleIsAskedAboutErrors has a handler answer 500 after it has charged.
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

var errNotKnown = errors.New("the card processor does not answer")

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
		return nil, errors.New("no node answers")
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
			_ = c.Do(t.Context(), key, returning(errors.New("the bank answered 500")))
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
