package client_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

func sendsWith(transport behavior) func(*client.Config) {
	return func(cfg *client.Config) { cfg.HTTPClient = &http.Client{Transport: transport} }
}

// errorList cannot be compared with ==.
type errorList []error

func (e errorList) Error() string   { return errors.Join(e...).Error() }
func (e errorList) Unwrap() []error { return e }

func TestDoInAnErrgroupChargesOnce(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, toBank := dialOwn(t), &http.Client{Transport: virtual.Transport(t)}
		var charges atomic.Int32
		bank := virtual.NewServer(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			charges.Add(1)
			time.Sleep(2 * time.Second)
		}))
		charge := func(ctx context.Context, _ client.Claim) error {
			r, _ := http.NewRequestWithContext(ctx, http.MethodPost, bank.URL, nil)
			resp, err := toBank.Do(r)
			if err != nil {
				return fmt.Errorf("charge: %w", err)
			}
			return resp.Body.Close()
		}
		for i, failure := range []error{fmt.Errorf("%w: out of stock", client.ErrNothingDone), client.ErrNothingDone, errorList{client.ErrNothingDone}} {
			charges.Store(0)
			key := fmt.Sprint("order-", i)
			jobs, ctx := errgroup.WithContext(t.Context())
			jobs.Go(func() error { return c.Do(ctx, key, charge) })
			jobs.Go(func() error { time.Sleep(time.Second); return failure })
			_ = jobs.Wait()
			err := c.Do(t.Context(), key, charge)
			if charges.Load() != 1 {
				t.Errorf("after another job failed with a %T, the card was charged %d times; the retry returned %v", failure, charges.Load(), err)
			}
		}
		time.Sleep(2 * time.Second) // until the handlers have returned
	})
}

func TestTheCauseOfAContextLendsNoCodes(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, own := dialOwn(t), errors.New("the application's error")
		if _, err := c.Cancel(t.Context(), "other", client.CancelOptions{}); err != nil {
			t.Fatal(err)
		}
		cause := errors.Join(c.Do(t.Context(), "other", returning(nil)), client.ErrNothingDone, own)
		soon := func() context.Context {
			ctx, cancel := context.WithCancelCause(t.Context())
			time.AfterFunc(time.Second, func() { cancel(cause) })
			return ctx
		}
		check := func(when string, err, want error) {
			if errors.Is(err, client.ErrCancelled) || errors.Is(err, client.ErrNothingDone) {
				t.Errorf("%s, the error %q has the codes of another job", when, err)
			} else if !errors.Is(err, want) || !errors.Is(err, own) {
				t.Errorf("%s, the error %q is not both %q and the application's own", when, err, want)
			}
		}
		ctx := soon()
		check("during the work", c.Do(ctx, "charged", func(ctx context.Context, _ client.Claim) error {
			<-ctx.Done()
			return ctx.Err()
		}), client.ErrOutcomeUnknown)
		check("before the call", c.Do(ctx, "late", returning(nil)), client.ErrUnavailable)
		check("during Settle", c.Do(soon(), "charged", returning(nil), client.DoOptions{Settle: func(context.Context, client.Claim) (*client.Response, error) {
			time.Sleep(2 * time.Second)
			return nil, errors.New("not known yet")
		}}), client.ErrOutcomeUnknown)
		slow := virtual.NewServer(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { time.Sleep(2 * time.Second) }))
		_, err := dial(t, []string{slow.URL}).CreateResource(soon(), 1, client.CreateOptions{})
		check("during a request", err, client.ErrUnavailable)
		time.Sleep(2 * time.Second) // until the handlers have returned
	})
}

func TestTheApplicationsOwnCodesStillCount(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := dialOwn(t)
		for i, cause := range []error{nil, errors.New("stopping"), fmt.Errorf("%w: out of stock", client.ErrNothingDone), errorList{io.EOF}} {
			key := fmt.Sprint("mail-", i)
			ctx, cancel := context.WithCancelCause(t.Context())
			err := c.Do(ctx, key, func(ctx context.Context, _ client.Claim) error {
				cancel(cause)
				return fmt.Errorf("%w: %w", client.ErrNothingDone, context.Cause(ctx))
			})
			if again := c.Do(t.Context(), key, returning(nil)); !errors.Is(err, client.ErrNothingDone) || again != nil {
				t.Errorf("the manual's recipe does not free the key if the context's cause is %v: %.60v", cause, again)
			}
		}
		mocked := dial(t, []string{"127.0.0.1:1"}, sendsWith(func(*http.Request) (*http.Response, error) { return nil, client.ErrOverloaded }))
		if _, err := mocked.GetResource(t.Context(), "r"); !errors.Is(err, client.ErrOverloaded) {
			t.Errorf("errors.Is does not find the error of a mock transport in %q", err)
		}
	})
}

func TestAnotherJobsFailedDialDoesNotHideAGrant(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancelCause(t.Context())
		defer cancel(nil)
		next := virtual.Transport(t)
		c := dialOwn(t, sendsWith(func(r *http.Request) (*http.Response, error) {
			resp, err := next.RoundTrip(r)
			if err != nil || ctx.Err() != nil {
				return resp, err
			}
			resp.Body.Close()
			cancel(&net.OpError{Op: "dial", Err: errors.New("the mail server is down")})
			return nil, context.Cause(ctx) // as net/http does
		}))
		if e, ok := errors.AsType[*client.Error](c.Do(ctx, "order", returning(nil))); !ok || !e.Ambiguous {
			t.Errorf("the claim was granted, but its error is not ambiguous: %v", e)
		}
		time.Sleep(time.Minute)
		if err := c.Do(t.Context(), "order", returning(nil)); err != nil {
			t.Errorf("the retry: %v", err)
		}
	})
}
