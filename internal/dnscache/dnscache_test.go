package dnscache

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestTheLastAddressIsUsedWhileTheNameServerFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		type response struct {
			after time.Duration
			addr  string
			err   error
		}
		missing, broken := &net.DNSError{IsNotFound: true}, &net.DNSError{IsTemporary: true}
		responses := make(chan response, 1)
		c := Cache{Lookup: func(context.Context, string) ([]string, error) {
			a := <-responses
			time.Sleep(a.after)
			return strings.Fields(a.addr), a.err
		}}
		for _, step := range []struct {
			name   string
			pause  time.Duration
			server *response // nil: it must not be asked
			want   string    // "": an error
			took   time.Duration
		}{
			{"never found", 0, &response{err: broken}, "", 0},
			{"the first response is awaited", 0, &response{after: time.Second, addr: "10.0.0.1"}, "10.0.0.1", time.Second},
			{"it has moved", 0, &response{addr: "10.0.0.2"}, "10.0.0.2", 0},
			{"a slow response for a fresh address", 0, &response{after: time.Second, addr: "10.0.0.2"}, "10.0.0.2", freshWait},
			{"an error", time.Hour, &response{err: broken}, "10.0.0.2", 0},
			{"a slow response after an error", 0, &response{after: time.Second, addr: "10.0.0.2"}, "10.0.0.2", freshWait},
			{"a slow response", time.Hour, &response{after: 5 * time.Second, addr: "10.0.0.3"}, "10.0.0.2", defaultWait},
			{"the look-up is already late", 0, nil, "10.0.0.2", 0},
			{"the slow response was kept", 5 * time.Second, &response{err: missing}, "10.0.0.3", 0},
			{"missing for a while", keepMissing / 2, &response{err: missing}, "10.0.0.3", 0},
			{"missing permanently", keepMissing / 2, &response{err: missing}, "", 0},
		} {
			time.Sleep(step.pause)
			if step.server != nil {
				responses <- *step.server
			}
			startedAt := time.Now()
			addrs, err := c.LookupHost(t.Context(), "db.example")
			if got := strings.Join(addrs, " "); got != step.want || (err != nil) != (got == "") || time.Since(startedAt) != step.took {
				t.Errorf("%s: %q, %v after %v, want %q after %v", step.name, got, err, time.Since(startedAt), step.want, step.took)
			}
		}
	})
}

func TestRefreshKeepsTheWaitShort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var asked, delay atomic.Int64
		c := Cache{Lookup: func(context.Context, string) ([]string, error) {
			asked.Add(1)
			time.Sleep(time.Duration(delay.Load()))
			return []string{"10.0.0.1"}, nil
		}}
		_, _ = c.LookupHost(t.Context(), "db.example")
		for range 62 { // a request a second
			time.Sleep(time.Second)
			c.Refresh("db.example")
			c.Refresh("never-dialled.example")
		}
		if n := asked.Load(); n != 13 {
			t.Errorf("%d look-ups in a minute, want 13", n)
		}
		delay.Store(int64(time.Second))
		startedAt := time.Now()
		if _, err := c.LookupHost(t.Context(), "db.example"); err != nil || time.Since(startedAt) != freshWait {
			t.Errorf("%v after %v, want the last address after %v", err, time.Since(startedAt), freshWait)
		}
		time.Sleep(time.Second) // the look-up ends
	})
}

func TestADialTriesEveryAddress(t *testing.T) {
	for addrs, want := range map[string]struct {
		err  error
		took time.Duration
	}{
		"accepts":                {nil, 0},
		"refuses accepts":        {nil, 0},
		"silent refuses accepts": {nil, nextAddrAfter},
		"refuses silent":         {syscall.ECONNREFUSED, time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := Cache{Lookup: func(context.Context, string) ([]string, error) { return strings.Fields(addrs), nil }}
			dial := c.Dialer(func(ctx context.Context, _, addr string) (net.Conn, error) {
				switch addr {
				case "accepts:80":
					conn, _ := net.Pipe()
					return conn, nil
				case "refuses:80":
					return nil, syscall.ECONNREFUSED
				}
				<-ctx.Done()
				return nil, ctx.Err()
			})
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			startedAt := time.Now()
			if _, err := dial(ctx, "tcp", "db.example:80"); !errors.Is(err, want.err) || time.Since(startedAt) != want.took {
				t.Errorf("%s: %v after %v, want %v after %v", addrs, err, time.Since(startedAt), want.err, want.took)
			}
		})
	}
}

func TestAnUnprovenAddressEndsWithItsName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Cache{Unproven: true, Lookup: func(context.Context, string) ([]string, error) { return []string{"10.0.0.1"}, nil }}
		_, _ = c.LookupHost(t.Context(), "db.example")
		for _, after := range []time.Duration{5 * time.Second, 0} { // first with a lost response
			c.Lookup = func(context.Context, string) ([]string, error) {
				time.Sleep(after)
				return nil, &net.DNSError{IsNotFound: true}
			}
			_, _ = c.LookupHost(t.Context(), "db.example")
			time.Sleep(time.Minute / 2)
			c.mu.Lock()
			kept := len(c.names["db.example"].addrs) > 0
			c.mu.Unlock()
			if kept != (after > 0) {
				t.Errorf("no such name after %v: the address is kept: %v", after, kept)
			}
		}
	})
}
