package client_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

var errDeclined = errors.New("the card was declined")

// The work says that it has done nothing if its card is declined, or if it cannot connect. Another job fails in that way.
func TestWorkDoesNotTakeAnotherJobsFailureForItsOwn(t *testing.T) {
	declines := func(ctx context.Context, c *client.Client, err error) error {
		return c.Do(ctx, "other", returning(err))
	}
	for name, tt := range map[string]struct {
		otherJob  func(context.Context, *client.Client) error
		checksErr bool // as the manual says
	}{
		"a Do that has done nothing": {otherJob: func(ctx context.Context, c *client.Client) error {
			return declines(ctx, c, fmt.Errorf("%w: %w", client.ErrNothingDone, errDeclined))
		}},
		"a Do with an unknown outcome": {otherJob: func(ctx context.Context, c *client.Client) error { return declines(ctx, c, errDeclined) }},
		"a refused connection": {otherJob: func(context.Context, *client.Client) error {
			return fmt.Errorf("look-up: %w", &net.OpError{Op: "dial", Err: errors.New("refused")})
		}},
		"an unknown name":     {otherJob: func(context.Context, *client.Client) error { return &net.DNSError{IsNotFound: true} }},
		"the job's own error": {otherJob: func(context.Context, *client.Client) error { return errDeclined }, checksErr: true},
	} {
		virtual.Run(t, name, func(t *testing.T) {
			c, toBank := dialOwn(t), &http.Client{Transport: virtual.Transport(t), Timeout: time.Minute}
			var charges atomic.Int32
			bank := virtual.NewServer(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
				charges.Add(1)
				time.Sleep(2 * time.Second)
			}))
			charge := func(ctx context.Context, _ client.Claim) error {
				r, _ := http.NewRequestWithContext(ctx, http.MethodPost, bank.URL, nil)
				resp, err := toBank.Do(r)
				switch {
				case err == nil:
					return resp.Body.Close()
				case tt.checksErr && ctx.Err() != nil:
				case errors.Is(err, errDeclined), errors.As(err, new(*net.OpError)), errors.As(err, new(*net.DNSError)):
					return fmt.Errorf("%w: %w", client.ErrNothingDone, err)
				}
				return err
			}
			jobs, ctx := errgroup.WithContext(t.Context())
			jobs.Go(func() error { return c.Do(ctx, "order", charge) })
			jobs.Go(func() error { time.Sleep(time.Second); return tt.otherJob(ctx, c) })
			_ = jobs.Wait()
			if err := c.Do(t.Context(), "order", charge); charges.Load() != 1 || !errors.Is(err, client.ErrOutcomeUnknown) {
				t.Errorf("the card was charged %d times; the retry returned %v", charges.Load(), err)
			}
			time.Sleep(2 * time.Second) // until the handlers have returned
		})
	}
}

func TestWorkSeesTheCauseThatItsProgramHasSet(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		type name struct{}
		own := fmt.Errorf("the batch took too long: %w", context.DeadlineExceeded)
		ctx, cancel := context.WithTimeoutCause(context.WithValue(t.Context(), name{}, "batch"), 5*time.Second, own)
		defer cancel()
		err := dialOwn(t).Do(ctx, "order", func(ctx context.Context, _ client.Claim) error {
			derived, cancel := context.WithCancel(ctx)
			defer cancel()
			<-derived.Done()
			for _, c := range []context.Context{ctx, derived} {
				if context.Cause(c) != own || c.Err() != context.DeadlineExceeded || c.Value(name{}) != "batch" {
					t.Errorf("the cause is %v, the error %v, and the value %v", context.Cause(c), c.Err(), c.Value(name{}))
				}
			}
			return nil
		})
		if err != nil {
			t.Error(err)
		}
	})
}
