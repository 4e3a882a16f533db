package httppool

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
)

// kinds are the responses without a body, and one with a body.
var kinds = []struct {
	method string
	status int
}{
	{http.MethodPost, http.StatusNoContent},
	{http.MethodGet, http.StatusNotModified},
	{http.MethodHead, http.StatusOK},
	{http.MethodPost, http.StatusAccepted}, // with Content-Length: 0
	{http.MethodPost, http.StatusOK},
}

// respond sends the status that the query names, after its delay.
func respond(w http.ResponseWriter, r *http.Request) {
	delay, _ := time.ParseDuration(r.FormValue("delay"))
	time.Sleep(delay)
	status, _ := strconv.Atoi(r.FormValue("status"))
	if w.WriteHeader(status); status == http.StatusOK {
		fmt.Fprint(w, "ok")
	}
}

// expect sends a request to respond, and returns an error unless it gets that status.
func (p *Pool) expect(ctx context.Context, method, url string, status int, delay time.Duration) error {
	r, err := http.NewRequestWithContext(ctx, method, fmt.Sprintf("%s?status=%d&delay=%v", url, status, delay), nil)
	if err != nil {
		return err
	}
	res, err := p.Send(r)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if _, err := io.Copy(io.Discard, res.Body); err != nil || res.StatusCode == status {
		return err
	}
	return fmt.Errorf("the status is %d, want %d", res.StatusCode, status)
}

// net/http calls PutIdleConn after it has freed the connection, and before it hands over a response without
// a body. So a pause in that function is the stall of a busy machine.
func TestAResponseWithoutABodySurvivesAStall(t *testing.T) {
	const stall, url = 200 * time.Millisecond, "http://shop:80"
	another := func(p *Pool, delay time.Duration) {
		ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond)
		defer cancel()
		_ = p.expect(ctx, http.MethodPost, url, http.StatusNoContent, delay)
	}
	for _, closer := range []struct {
		name            string
		tune, meanwhile func(*Pool)
	}{
		{"CloseIdleAfter", func(p *Pool) { p.CloseIdleAfter = stall / 4 }, func(*Pool) {}},
		{"IdleTimeout", func(p *Pool) { p.IdleTimeout = stall / 2 }, func(*Pool) {}},
		{"Lifetime", func(p *Pool) { p.Lifetime = stall / 4 }, func(p *Pool) { another(p, 0) }},
		{"Close", func(*Pool) {}, (*Pool).Close},
		{"a cancelled request", func(*Pool) {}, func(p *Pool) { another(p, stall) }},
	} {
		for _, kind := range kinds {
			t.Run(fmt.Sprint(closer.name, "/", kind.method, kind.status), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					p, l := overPipes(t)
					p.CloseIdleAfter = time.Hour
					closer.tune(p)
					server := &http.Server{Handler: http.HandlerFunc(respond)}
					go func() { _ = server.Serve(l) }()
					defer server.Close()
					time.AfterFunc(stall/2, func() { closer.meanwhile(p) })
					stalling := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{PutIdleConn: func(error) { time.Sleep(stall) }})
					if err := p.expect(stalling, kind.method, url, kind.status, 0); err != nil {
						t.Errorf("the response is lost: %v", err)
					}
					time.Sleep(2 * stall)
					if n := p.Busy.Load(); n != 0 {
						t.Errorf("%d requests count as in flight", n)
					}
				})
			})
		}
	}
}

// The timers are so short that connections rest, expire and are reused all the time. It is for the race detector too.
func TestNoResponseIsLostUnderLoad(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(respond))
	defer server.Close()
	p := New(time.Millisecond)
	p.RestFor, p.CloseIdleAfter, p.Lifetime, p.DialTimeout = 0, time.Millisecond, 20*time.Millisecond, time.Minute
	defer p.Cut()
	var callers sync.WaitGroup
	for range 16 {
		callers.Go(func() {
			for i := range 50 {
				kind := kinds[i%len(kinds)]
				if err := p.expect(t.Context(), kind.method, server.URL, kind.status, 0); err != nil {
					t.Errorf("%v: %v", kind, err)
					return
				}
			}
		})
	}
	callers.Wait()
	eventually.True(t, "no request to count as in flight", func() bool { return p.Busy.Load() == 0 })
}
