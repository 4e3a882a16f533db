package client_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/api"
	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

func returning(err error) func(context.Context, client.Claim) error {
	return func(context.Context, client.Claim) error { return err }
}

func TestAnErrorAboutOneKeySaysNothingAboutAnother(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, ctx := dialOwn(t), patient(t)
		if _, err := c.Cancel(ctx, "inner-cancelled", client.CancelOptions{}); err != nil {
			t.Fatal(err)
		}
		down := &fs.PathError{Op: "send", Path: "mail", Err: fs.ErrClosed}
		codes := []error{client.ErrNothingDone, client.ErrCancelled, client.ErrOutcomeUnknown}
		// is checks that err matches want, and no other of these codes.
		is := func(what string, err, want error) {
			t.Helper()
			for _, code := range codes {
				if errors.Is(err, code) != (code == want) {
					t.Errorf("%s: errors.Is(%q, %q) is %t", what, err, code, code != want)
				}
			}
		}
		for i, inner := range []error{
			c.Do(ctx, "inner-free", returning(fmt.Errorf("%w: %w", client.ErrNothingDone, down))),
			c.Do(ctx, "inner-cancelled", returning(nil)),
			c.Do(ctx, "inner-unknown", returning(down)),
		} {
			is("the inner call", inner, codes[i])
			key := fmt.Sprint("outer-", i)
			err := c.Do(ctx, key, returning(fmt.Errorf("send the receipt: %w", inner)))
			is("work that passes it on", err, client.ErrOutcomeUnknown)
			if found, _ := errors.AsType[*fs.PathError](err); i != 1 && (found != down || !errors.Is(err, fs.ErrClosed)) {
				t.Errorf("%q has lost the application's error", err)
			}
			is("Settle that passes it on", c.Do(ctx, key, returning(nil), client.DoOptions{Wait: -1, Settle: func(context.Context, client.Claim) (*client.Response, error) {
				return nil, inner
			}}), client.ErrOutcomeUnknown)

			key += "-free"
			err = c.Do(ctx, key, returning(fmt.Errorf("%w: %w", client.ErrNothingDone, inner)))
			is("work that has done nothing either", err, client.ErrNothingDone)
			if e, ok := errors.AsType[*client.Error](err); ok {
				t.Errorf("%q has the *Error of another key: %v", err, e)
			}
			is("the call after that", c.Do(ctx, key, returning(nil)), nil)
		}
	})
}

func TestDoInsideTheWorkOfItsOwnKeyFailsAtOnce(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, otherCluster := dialOwn(t), dial(t, []string{startNodes(t, 1, api.Config{})[0].url})
		refused := func(ctx context.Context, key string) {
			began := time.Now()
			if err := c.Do(ctx, key, returning(nil)); !errors.Is(err, client.ErrInProgress) || time.Since(began) > 0 {
				t.Errorf("after %v, the inner call for %s returned %v", time.Since(began), key, err)
			}
		}
		var detached context.Context
		err := c.Do(t.Context(), "order", func(ctx context.Context, _ client.Claim) error {
			detached = context.WithoutCancel(ctx)
			refused(ctx, "order")
			return errors.Join(otherCluster.Do(ctx, "order", returning(nil)), c.Do(ctx, "mail", func(ctx context.Context, _ client.Claim) error {
				refused(ctx, "order")
				return nil
			}))
		})
		if afterwards := c.Do(detached, "order", returning(errors.New("it ran again"))); err != nil || afterwards != nil {
			t.Errorf("the outer call returned %v, and a call after it %v", err, afterwards)
		}
		serveOn(t, c, func(w http.ResponseWriter, r *http.Request) {
			claim, _ := client.ClaimFromContext(r.Context())
			refused(r.Context(), claim.Key)
			created(w, r)
		}).post("request", "a").is(201, "order a", false)
	})
}

func TestAKeyThatIsBuiltFromNilIsRefused(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, ctx := dialOwn(t), patient(t)
		for key, want := range map[string]error{"mail-<nil>": client.ErrKeyInvalid, "mail-%!s(<nil>)": client.ErrKeyInvalid, "mail-nil": nil} {
			_, created := c.CreateResource(ctx, 1, client.CreateOptions{Key: "new-" + key})
			if done := c.Do(ctx, key, returning(nil)); !errors.Is(done, want) || !errors.Is(created, want) {
				t.Errorf("%s: Do returned %v, and CreateResource %v, want %v", key, done, created, want)
			}
		}
	})
}

func TestWorkThatHasNotRunIsNotRecordedAsDone(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, ctx := dialOwn(t), patient(t)
		_, withResult := client.Do[int](ctx, c, "no-work", nil)
		if err := c.Do(ctx, "no-work", nil); !errors.Is(err, client.ErrBadRequest) || !errors.Is(withResult, client.ErrBadRequest) {
			t.Errorf("without work: %v, and %v", err, withResult)
		}
		for key, tt := range map[string]struct {
			result any
			want   error
		}{
			"no-work":        {client.ErrNothingDone, client.ErrNothingDone},
			"lazy-iterator":  {iter.Seq[int](func(func(int) bool) {}), client.ErrOutcomeUnknown},
			"lazy-field":     {struct{ Sent iter.Seq[int] }{func(func(int) bool) {}}, client.ErrOutcomeUnknown},
			"lazy-element":   {[]any{iter.Seq2[int, error](func(func(int, error) bool) {})}, client.ErrOutcomeUnknown},
			"with-callback":  {struct{ Close func() }{func() {}}, client.ErrResponseNotKept},
			"lazy-goroutine": {make(chan error), client.ErrOutcomeUnknown},
		} {
			if _, err := client.Do(ctx, c, key, func(context.Context, client.Claim) (any, error) { return tt.result, nil }); !errors.Is(err, tt.want) {
				t.Errorf("%s: %v, want %v", key, err, tt.want)
			}
		}
	})
}

func TestAJobThatDoesNotWaitIsStillSettled(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c, ctx := dialOwn(t), patient(t)
		if err := c.Do(ctx, "impatient", returning(errors.New("the bank responded with 500"))); !errors.Is(err, client.ErrOutcomeUnknown) {
			t.Fatal(err)
		}
		asked := 0
		o := client.DoOptions{Wait: -1, Settle: func(context.Context, client.Claim) (*client.Response, error) {
			if asked++; asked == 1 {
				return nil, errors.New("the bank does not know yet")
			}
			return client.JSON("paid")
		}}
		if _, _, err := once(t, c, "impatient", "", nil, o); asked != 1 || !strings.Contains(fmt.Sprint(err), "does not know yet") {
			t.Errorf("after %d outcome checks: %v", asked, err)
		}
		if got, ran, err := once(t, c, "impatient", "", nil, o); got != "paid" || ran || err != nil {
			t.Errorf("the next run got %q, %v, and did the work: %t", got, err, ran)
		}
	})
}

func TestAResponseThatIsNotKeptIsStillAPurchase(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, func(w http.ResponseWriter, r *http.Request) {
			switch r.Header.Get("Respond") {
			case "stream":
				w.Header().Set("Content-Type", "text/event-stream")
			case "odd":
				w.WriteHeader(777)
			case "declined":
				w.WriteHeader(http.StatusPaymentRequired)
			}
			fmt.Fprint(w, "more than ten bytes")
		}, func(cfg *client.MiddlewareConfig) {
			cfg.MaxResponse, cfg.RefuseSame, cfg.SameWithin = 10, true, time.Hour
			cfg.Same = func(r *http.Request, _ []byte) string { return "not kept: " + r.Header.Get("Respond") }
		})
		for response, status := range map[string]int{"long": 200, "stream": 200, "odd": 777, "declined": 402} {
			s.post("tab-1-"+response, "", "Respond: "+response).is(status, "more than ten bytes", false)
			if second := s.post("tab-2-"+response, "", "Respond: "+response); response == "declined" {
				second.is(status, "more than ten bytes", false)
			} else {
				second.refused(409, client.ErrSameRequest)
			}
		}
		o := client.DoOptions{Same: &client.Same{Purchase: "a long result", Refuse: true}}
		_, _, _ = once(t, s.c, "long-result-1", strings.Repeat("x", 2<<20), nil, o)
		if _, ran, err := once(t, s.c, "long-result-2", "", nil, o); ran || !errors.Is(err, client.ErrSameRequest) {
			t.Errorf("the duplicate ran: %t, %v", ran, err)
		}
	})
}
