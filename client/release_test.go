package client_test

import (
	"bytes"
	"context"
	"errors"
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
