package client_test

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

func ended() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}

func TestShutdownWaitsForAnOutcomeThatIsNotRecorded(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var away atomic.Bool
		c := dialOwn(t, func(cfg *client.Config) {
			cfg.Timeout = time.Second
			cfg.HTTPClient = &http.Client{Transport: unplugged{&away, virtual.Transport(t)}}
		})
		err := c.Do(patient(t), "shutdown-pending", func(context.Context, client.Claim) error {
			away.Store(true)
			return nil
		})
		if !errors.Is(err, client.ErrOutcomeUnknown) {
			t.Fatal(err)
		}
		if err := c.Shutdown(ended()); !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "1 outcomes") {
			t.Errorf("while the cluster is away: %v", err)
		}
		away.Store(false)
		if err := c.Shutdown(patient(t)); err != nil {
			t.Fatal(err)
		}
		if record, err := c.Get(patient(t), "shutdown-pending", client.Linearizable); err != nil || record.State != client.Completed {
			t.Errorf("after Shutdown the record is %+v, %v", record, err)
		}
	})
}

// unplugged sends no request while away is set.
type unplugged struct {
	away *atomic.Bool
	next http.RoundTripper
}

func (u unplugged) RoundTrip(r *http.Request) (*http.Response, error) {
	if u.away.Load() {
		return nil, errors.New("the network is down")
	}
	return u.next.RoundTrip(r)
}

func TestShutdownLetsWorkEndAndThenRefusesMore(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := dialOwn(t)
		s := serveOn(t, c, func(w http.ResponseWriter, r *http.Request) {
			if err := c.Shutdown(ended()); err == nil {
				t.Error("Shutdown did not wait for the handler")
			}
			if err := c.Do(r.Context(), "shutdown-inner", returning(nil)); err != nil {
				t.Errorf("the handler's own call: %v", err)
			}
			created(w, r)
		}, func(cfg *client.MiddlewareConfig) {
			// The background calls of Settle must end too: TestMain looks for goroutines.
			cfg.Route, cfg.Settle = "shutdown", func(context.Context, client.Claim) (*client.Response, error) { return nil, nil }
		})
		s.post("shutdown-1", "a").is(201, "order a", false)
		if err := c.Shutdown(patient(t)); err != nil {
			t.Fatal(err)
		}
		s.post("shutdown-2", "a").refused(503, client.ErrUnavailable)
		if _, ran, err := once(t, c, "shutdown-3", "", nil, client.DoOptions{}); ran || !errors.Is(err, client.ErrUnavailable) {
			t.Errorf("after Shutdown the work ran: %t, %v", ran, err)
		}
		s.ran(1)
	})
}
