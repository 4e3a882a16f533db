package client_test

import (
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// once calls client.Do with work that returns result and err, and reports whether it ran.
func once(t *testing.T, c *client.Client, key, result string, err error, o client.DoOptions) (got string, ran bool, _ error) {
	t.Helper()
	got, failed := client.Do(patient(t), c, key, func(_ context.Context, claim client.Claim) (string, error) {
		ran = true
		if claim.Key != key || claim.Fence == 0 || claim.Attempt == 0 {
			t.Errorf("the claim is %+v", claim)
		}
		return result, err
	}, o)
	return got, ran, failed
}

func TestWorkWhoseResultIsNoJSONIsDoneOnce(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, ran := dialOwn(t), 0
		for range 2 {
			_, err := client.Do(patient(t), c, "no-json", func(context.Context, client.Claim) (float64, error) {
				ran++
				return math.NaN(), nil
			}, client.DoOptions{OnLapse: client.Retry})
			if !errors.Is(err, client.ErrResponseNotKept) || ran != 1 {
				t.Errorf("%v, and the work was done %d times", err, ran)
			}
		}
	})
}

func TestWorkIsDoneOnceForManyWhoWait(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := dialOwn(t)
		var runs atomic.Int64
		var all sync.WaitGroup
		for range 8 {
			all.Go(func() {
				got, err := client.Do(patient(t), c, "do-many", func(context.Context, client.Claim) ([]int, error) {
					return []int{int(runs.Add(1))}, nil
				})
				if err != nil || !slices.Equal(got, []int{1}) {
					t.Errorf("the result is %v, %v", got, err)
				}
			})
		}
		all.Wait()
		if err := c.Do(patient(t), "do-many", func(context.Context, client.Claim) error { return errors.New("it ran again") }); err != nil {
			t.Error(err)
		}
	})
}

func TestWhatWorkReturnsDecidesAboutItsKey(t *testing.T) {
	broken := errors.New("connection reset")
	declined := errors.Join(errors.New("no such order"), client.ErrNothingDone)
	for name, tt := range map[string]struct {
		first    error
		policy   client.OnLapse
		code     error // what the error of the first call contains, besides first
		runs     bool  // the next call
		nextCode error
	}{
		"nothing done":         {declined, "", client.ErrNothingDone, true, nil},
		"unknown":              {broken, "", client.ErrOutcomeUnknown, false, client.ErrOutcomeUnknown},
		"unknown, under Retry": {broken, client.Retry, client.ErrOutcomeUnknown, true, nil},
	} {
		virtual.Run(t, name, func(t *testing.T) {
			c := dialOwn(t)
			key, o := "do-"+strings.Map(func(r rune) rune { return max(r, '-') }, name), client.DoOptions{OnLapse: tt.policy}
			_, ran, err := once(t, c, key, "", tt.first, o)
			if !ran || !errors.Is(err, tt.first) || !errors.Is(err, tt.code) || !helps(err, key, tt.policy) {
				t.Errorf("the first call ran: %t, %v", ran, err)
			}
			got, ran, err := once(t, c, key, "done", nil, o)
			if ran != tt.runs || !errors.Is(err, tt.nextCode) || (got == "done") != tt.runs || !helps(err, key, tt.policy) {
				t.Errorf("the next call ran: %t, %q %v", ran, got, err)
			}
		})
	}
}

// helps reports whether an ErrOutcomeUnknown contains the key, and says what to do.
func helps(err error, key string, policy client.OnLapse) bool {
	todo := "`onced key resolve`"
	if policy == client.Retry {
		todo = "the next call does the work again"
	}
	return !errors.Is(err, client.ErrOutcomeUnknown) || strings.Contains(err.Error(), key) && strings.Contains(err.Error(), todo)
}

func TestWorkThatPanicsIsUnknown(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := dialOwn(t)
		func() {
			defer func() {
				if recover() != "oh" {
					t.Error("the panic is gone")
				}
			}()
			_ = c.Do(patient(t), "do-panic", func(context.Context, client.Claim) error { panic("oh") })
		}()
		if _, ran, err := once(t, c, "do-panic", "", nil, client.DoOptions{}); ran || !errors.Is(err, client.ErrOutcomeUnknown) {
			t.Errorf("the next call ran: %t, %v", ran, err)
		}
	})
}

func TestWorkIsSettledByTheNextCall(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		settle func(asked int) (*client.Response, error)
		want   string
		ran    bool
		err    error
	}{
		"done":         {func(int) (*client.Response, error) { return client.JSON("charged") }, "charged", false, nil},
		"nothing-done": {func(int) (*client.Response, error) { return nil, client.ErrNothingDone }, "second", true, nil},
		"known-later": {func(asked int) (*client.Response, error) {
			if asked < 3 {
				return nil, errors.New("it still runs")
			}
			return client.JSON("charged")
		}, "charged", false, nil},
		"never-known": {func(int) (*client.Response, error) { return nil, errors.New("it still runs") }, "", false, client.ErrOutcomeUnknown},
		"no-response": {func(int) (*client.Response, error) { return nil, nil }, "", false, client.ErrOutcomeUnknown},
		"refused": {func(int) (*client.Response, error) {
			return &client.Response{Status: 402, Body: []byte("declined")}, nil
		}, "", false, &client.Error{}},
	} {
		virtual.Run(t, name, func(t *testing.T) {
			c, key := dialOwn(t), "do-settle-"+name
			var lost client.Claim
			err := c.Do(patient(t), key, func(_ context.Context, claim client.Claim) error {
				lost = claim
				return errors.New("connection reset")
			})
			if !errors.Is(err, client.ErrOutcomeUnknown) {
				t.Fatal(err)
			}
			asked, wait := 0, 30*time.Second // the response ends the wait
			if tt.err == client.ErrOutcomeUnknown {
				wait = time.Second // no response comes
			}
			got, ran, err := once(t, c, key, "second", nil, client.DoOptions{Wait: wait, Settle: func(_ context.Context, claim client.Claim) (*client.Response, error) {
				if claim.Key != key || claim.Fence != lost.Fence || claim.Attempt != lost.Attempt {
					t.Errorf("it is asked about %+v, not %+v", claim, lost)
				}
				asked++
				return tt.settle(asked)
			}})
			var e *client.Error
			if got != tt.want || ran != tt.ran || (err == nil) != (tt.err == nil) || tt.err != nil && !errors.As(err, &e) {
				t.Errorf("it ran: %t, %q %v", ran, got, err)
			}
			if code, ok := tt.err.(client.Code); ok && !(errors.Is(err, code) && e.Retryable) || name == "refused" && (e.Status != 402 || !strings.Contains(e.Detail, "declined")) {
				t.Errorf("the error is %+v", e)
			}
		})
	}
}

// TestPurchaseOf has a hash that must stay the same in all releases: otherwise programs with
// different ones would not know each other's purchases.
func TestPurchaseOf(t *testing.T) {
	for want, values := range map[string][]string{
		"a9c3190d587120c379633a058cd45bfff517993b739c5becfc82985edc30cdc3": {"charge", "Zoë", "4200"},
		"": {"charge", ""},
	} {
		if got := client.PurchaseOf(values...); got != want {
			t.Errorf("%q is %q, want %q", values, got, want)
		}
	}
}

func TestTheContextOfWorkEndsWithItsClaim(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]error{"forgotten": client.ErrStaleFence, "not-renewed": nil} {
		virtual.Run(t, name, func(t *testing.T) {
			c := between(t, func(call string) bool { return call != "renew" || name != "not-renewed" })
			var cause error
			err := c.Do(patient(t), "do-lost-"+name, func(ctx context.Context, claim client.Claim) error {
				if held, ok := client.ClaimFromContext(ctx); !ok || held != claim {
					t.Errorf("the context has the claim %+v", held)
				}
				if name == "forgotten" {
					if err := c.Forget(ctx, claim.Key, client.ForgetOptions{Force: true}); err != nil {
						t.Error(err)
					}
				}
				<-ctx.Done()
				cause = context.Cause(ctx)
				return ctx.Err()
			}, client.DoOptions{Lease: 2 * time.Second})
			if !errors.Is(err, client.ErrOutcomeUnknown) || !errors.Is(err, context.Canceled) || !errors.Is(err, cause) || want != nil && !errors.Is(cause, want) {
				t.Errorf("the cause is %v, the error %v", cause, err)
			}
		})
	}
}

// TestLongWorkKeepsItsClaim runs work for longer than the lease.
func TestLongWorkKeepsItsClaim(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := dialOwn(t)
		err := c.Do(patient(t), "do-long", func(ctx context.Context, claim client.Claim) error {
			eventually.True(t, "the lease to be renewed", func() bool {
				record, err := c.Get(ctx, claim.Key, client.Linearizable)
				return err == nil && record.LeaseExpiresAt.Sub(claim.LeaseExpiresAt) > time.Second
			})
			return ctx.Err()
		}, client.DoOptions{Lease: time.Second})
		if err != nil {
			t.Error(err)
		}
	})
}

// TestAResultIsRecordedThoughNobodyWaits cancels the call while the work runs.
func TestAResultIsRecordedThoughNobodyWaits(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := dialOwn(t)
		ctx, cancel := context.WithCancel(patient(t))
		err := c.Do(ctx, "do-cancelled", func(ctx context.Context, _ client.Claim) error {
			cancel()
			<-ctx.Done()
			return nil
		})
		if err != nil {
			t.Error(err)
		}
		if err := c.Do(patient(t), "do-cancelled", func(context.Context, client.Claim) error { return errors.New("it ran again") }); err != nil {
			t.Error(err)
		}
	})
}

func TestOptionsOfDoThatAreRefused(t *testing.T) {
	c := dial(t, shared())
	for name, options := range map[string][]client.DoOptions{
		"two":           {{}, {}},
		"a short lease": {{Lease: time.Millisecond}},
		"a policy":      {{OnLapse: "perhaps"}},
		"settled twice": {{OnLapse: client.Retry, Settle: func(context.Context, client.Claim) (*client.Response, error) { return nil, nil }}},
	} {
		err := c.Do(patient(t), "do-refused", func(context.Context, client.Claim) error { return errors.New("it ran") }, options...)
		if !errors.Is(err, client.ErrBadRequest) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
