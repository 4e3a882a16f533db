package client_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"sync/atomic"
	"testing"
	"testing/synctest"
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

func TestAfterAnotherJobsFailureOnlyTheEndOfTheContextFreesTheKey(t *testing.T) {
	another := &url.Error{Op: "Get", Err: context.Canceled}
	for name, tt := range map[string]struct {
		reason func(context.Context) error
		free   bool
	}{
		"the context's error": {context.Context.Err, true},
		"its cause":           {context.Cause, false},
		"a conclusion":        {func(context.Context) error { return errDeclined }, false},
	} {
		virtual.Run(t, name, func(t *testing.T) {
			c := dialOwn(t)
			ctx, cancel := context.WithCancelCause(t.Context())
			err := c.Do(ctx, "order", func(ctx context.Context, _ client.Claim) error {
				cancel(another)
				return fmt.Errorf("%w: %w", client.ErrNothingDone, tt.reason(ctx))
			})
			if again := c.Do(t.Context(), "order", returning(nil)); errors.Is(err, client.ErrNothingDone) != tt.free || (again == nil) != tt.free {
				t.Errorf("Do returned %v, and its retry %v", err, again)
			}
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

// anyDatabase is a driver that commits whatever database/sql tells it to.
type anyDatabase struct{ commits atomic.Int32 }

func (d *anyDatabase) Connect(context.Context) (driver.Conn, error) { return d, nil }
func (d *anyDatabase) Begin() (driver.Tx, error)                    { return d, nil }
func (d *anyDatabase) Commit() error                                { d.commits.Add(1); return nil }
func (*anyDatabase) Rollback() error                                { return nil }
func (*anyDatabase) Prepare(string) (driver.Stmt, error)            { return nil, errors.ErrUnsupported }
func (*anyDatabase) Driver() driver.Driver                          { return nil }
func (*anyDatabase) Close() error                                   { return nil }

// The work cancels the context that Do was called with, and leaves it to database/sql to refuse the commit.
func TestCancelledWorkCannotCommit(t *testing.T) {
	for name, hasEnded := range map[string]func(context.Context) bool{
		"no look": func(context.Context) bool { return true },
		"Err":     func(ctx context.Context) bool { return ctx.Err() != nil },
		"Cause":   func(ctx context.Context) bool { return context.Cause(ctx) != nil },
		"Done": func(ctx context.Context) bool {
			select {
			case <-ctx.Done():
				return true
			default:
				return false
			}
		},
	} {
		virtual.Run(t, name, func(t *testing.T) {
			c, database := dialOwn(t), new(anyDatabase)
			db := sql.OpenDB(database)
			defer db.Close()
			for job := range 10 {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				book := func(ctx context.Context, _ client.Claim) error {
					tx, err := db.BeginTx(ctx, nil)
					if err != nil {
						return err
					}
					if cancel(); !hasEnded(ctx) {
						t.Errorf("job %d does not see that it was cancelled", job)
					}
					return tx.Commit()
				}
				work := book
				if job%2 == 1 { // in a nested Do
					work = func(ctx context.Context, _ client.Claim) error {
						ctx, stop := context.WithTimeout(ctx, time.Hour)
						defer stop()
						return c.Do(ctx, fmt.Sprint("inner-", job), book)
					}
				}
				if err := c.Do(ctx, fmt.Sprint("job-", job), work); !errors.Is(err, client.ErrOutcomeUnknown) {
					t.Errorf("job %d was cancelled, and Do returned %v", job, err)
				}
			}
			if n := database.commits.Load(); n != 0 {
				t.Errorf("%d of 10 cancelled jobs have committed", n)
			}
		})
	}
}

// The work leaves its context and a derived one behind, and looks at neither.
func TestTheContextsOfWorkHaveEndedWhenDoReturns(t *testing.T) {
	own, another := errors.New("stopping"), new(net.DNSError)
	for name, tt := range map[string]struct {
		work       func(cancel context.CancelCauseFunc)
		err, cause error
	}{
		"the work returns":    {func(context.CancelCauseFunc) {}, context.Canceled, context.Canceled},
		"the deadline passes": {func(context.CancelCauseFunc) { time.Sleep(5 * time.Second); synctest.Wait() }, context.DeadlineExceeded, context.DeadlineExceeded},
		"the program's cause": {func(cancel context.CancelCauseFunc) { cancel(own) }, context.Canceled, own},
		"another job's cause": {func(cancel context.CancelCauseFunc) { cancel(another) }, context.Canceled, another},
	} {
		virtual.Run(t, name, func(t *testing.T) {
			c := dialOwn(t)
			ctx, stop := context.WithTimeout(t.Context(), 5*time.Second)
			defer stop()
			ctx, cancel := context.WithCancelCause(ctx)
			defer cancel(nil)
			var left []context.Context
			err := c.Do(ctx, "order", func(ctx context.Context, _ client.Claim) error {
				derived, stop := context.WithTimeout(ctx, time.Hour)
				t.Cleanup(stop)
				left = []context.Context{derived, ctx}
				tt.work(cancel)
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
			for i, ctx := range left {
				if err, cause := ctx.Err(), context.Cause(ctx); err != tt.err || cause != tt.cause {
					t.Errorf("context %d has the error %v and the cause %v, want %v and %v", i, err, cause, tt.err, tt.cause)
				}
			}
		})
	}
}
