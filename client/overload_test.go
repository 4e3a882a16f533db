package client_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

func refusing(t *testing.T, retryAfter int) *bad {
	return serveBad(t, say(503, overloaded, fmt.Sprint("Retry-After: ", retryAfter)))
}

// claimWithin claims a key, and returns how long that took.
func claimWithin(t *testing.T, c *client.Client, timeout time.Duration) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	began := time.Now()
	_, err := c.Claim(ctx, "k", client.ClaimOptions{})
	return time.Since(began), err
}

func TestAnOverloadedClusterGetsOneTryPerRetryAfter(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		nodes := []*bad{refusing(t, 5), refusing(t, 5), refusing(t, 5)}
		c := dial(t, []string{nodes[0].URL, nodes[1].URL, nodes[2].URL})
		var calls sync.WaitGroup
		for range 10 {
			calls.Go(func() {
				_, err := claimWithin(t, c, 18*time.Second)
				if e, ok := errors.AsType[*client.Error](err); !ok || !e.Is(client.ErrOverloaded) || !errors.Is(err, client.ErrUnavailable) || e.Ambiguous || e.RetryAfter != 5*time.Second {
					t.Errorf("the error is %#v", err)
				}
			})
			time.Sleep(100 * time.Millisecond)
		}
		calls.Wait()
		// Each call tries after 0, 5, 10 and 15 s. The first one also finds out that the other two nodes are overloaded.
		if n := nodes[0].asked.Load() + nodes[1].asked.Load() + nodes[2].asked.Load(); n != 10*4+2 {
			t.Errorf("10 calls made %d tries", n)
		}
	})
}

func TestARefusedCallMovesOnToANodeWithRoom(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := dial(t, []string{refusing(t, 10).URL, refusing(t, 10).URL, virtual.Addr(t), refusing(t, 10).URL, serveBad(t, say(201, grant)).URL})
		for range 10 {
			if took, err := claimWithin(t, c, time.Minute); err != nil || took > 100*time.Millisecond {
				t.Fatalf("after %v: %v", took, err)
			}
		}
	})
}

func TestRetryAfterOneSecondIsNoOverload(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		a, b := refusing(t, 1), refusing(t, 1)
		c := dial(t, []string{a.URL, b.URL})
		if _, err := claimWithin(t, c, 2900*time.Millisecond); !errors.Is(err, client.ErrOverloaded) || a.asked.Load() != 3 || b.asked.Load() != 3 {
			t.Errorf("%d and %d tries: %v", a.asked.Load(), b.asked.Load(), err)
		}
	})
}

func TestARetryAfterBeyondTheDeadline(t *testing.T) {
	virtual.Run(t, "a short burst", func(t *testing.T) {
		var refused atomic.Bool
		node := serveBad(t, func(w http.ResponseWriter, r *http.Request) {
			if refused.Swap(true) {
				say(201, grant)(w, r)
			} else {
				say(503, overloaded, "Retry-After: 12")(w, r)
			}
		})
		if took, err := claimWithin(t, dial(t, []string{node.URL}), 10*time.Second); err != nil || took < 4500*time.Millisecond || took > 9*time.Second {
			t.Errorf("after %v: %v", took, err)
		}
	})
	virtual.Run(t, "the middleware passes it on, and releases nothing", func(t *testing.T) {
		node := refusing(t, 12)
		s := serveOn(t, dial(t, []string{node.URL}), created)
		s.post("order", "a").refused(503, client.ErrOverloaded).has("Retry-After", "12")
		s.ran(0)
		if time.Sleep(2 * time.Minute); node.asked.Load() != 2 {
			t.Errorf("%d tries", node.asked.Load())
		}
	})
}

func TestRefusedCallsHoldNoSlots(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		node := serveBad(t, func(w http.ResponseWriter, r *http.Request) {
			if strings.Contains(r.URL.Path, "known") {
				say(201, grant)(w, r)
			} else {
				say(503, overloaded, "Retry-After: 10")(w, r)
			}
		})
		c := dial(t, []string{node.URL})
		c.SetSlots(1, 1)
		var calls sync.WaitGroup
		defer calls.Wait()
		for range 4 {
			calls.Go(func() { _, _ = claimWithin(t, c, 30*time.Second) })
		}
		synctest.Wait()
		began := time.Now()
		if _, err := c.Claim(t.Context(), "known", client.ClaimOptions{}); err != nil || time.Since(began) > time.Second {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

// The claim is granted unseen. Then a node that lags behind refuses its release, and no other call succeeds.
func TestTheReleaseOfALostClaimOutlastsRefusals(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		next, began := virtual.Transport(t), time.Now()
		var granted atomic.Bool
		c := dialOwn(t, func(cfg *client.Config) { cfg.Timeout = 10 * time.Second }, sendsWith(func(r *http.Request) (*http.Response, error) {
			if !granted.Swap(true) {
				if resp, err := next.RoundTrip(r); err == nil {
					resp.Body.Close()
				}
				return nil, errors.New("the response is lost")
			}
			if strings.HasSuffix(r.URL.Path, "/claim") && time.Since(began) < 35*time.Second {
				w := httptest.NewRecorder()
				say(503, overloaded, "Retry-After: 5")(w, r)
				return w.Result(), nil
			}
			return next.RoundTrip(r)
		}))
		job(t, c, "order", client.ErrOverloaded)
		time.Sleep(time.Minute)
		job(t, dialOwn(t), "order", nil)
	})
}
