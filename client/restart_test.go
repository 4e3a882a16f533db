package client_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/virtual"
)

// A client makes one call a second, while one of its two nodes goes through phases. If that node hangs
// from the start, calls try it after about 0, 5, 15, 35, 75, 155 and 315 s.
func TestOnlyANodeThatIsDownKeepsAShortPause(t *testing.T) {
	t.Parallel()
	type phase struct {
		seconds       int
		calls, readyz http.HandlerFunc // nil: the port is closed
		least, most   int64            // of the calls that reach the node
	}
	works, ready, unready := say(201, grant), say(200, ""), say(503, `{"type":"urn:onced:unavailable","status":503}`)
	closes := func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }
	closesLate := func(w http.ResponseWriter, r *http.Request) { time.Sleep(120 * time.Millisecond); closes(w, r) }
	refuses, hangs := phase{seconds: 200}, phase{200, neverAnswers, neverAnswers, 6, 6}
	used, avoided := phase{10, works, ready, 2, 6}, phase{10, works, ready, 0, 0}
	for name, phases := range map[string][]phase{
		"refuses":                  {refuses, used},
		"refuses, and then loads":  {refuses, {60, works, unready, 0, 0}, used},
		"its proxy drops /readyz":  {refuses, {10, works, closes, 2, 6}},
		"its proxy sends a 503":    {refuses, {10, works, say(503, ""), 2, 6}},
		"refuses, and then hangs":  {refuses, {200, neverAnswers, neverAnswers, 4, 4}, avoided},
		"hangs, and restarts":      {hangs, {seconds: 5}, avoided},
		"hangs, and then refuses":  {hangs, refuses, used},
		"behind a TCP proxy":       {{200, closes, closes, 30, 40}, used},
		"its proxy fails slowly":   {{200, closesLate, closesLate, 6, 6}, avoided},
		"its proxy hides /readyz":  {refuses, {10, works, http.NotFound, 2, 6}},
		"hangs":                    {hangs, avoided},
		"hangs after a restart":    {refuses, used, hangs, avoided},
		"is ready, but calls hang": {{200, neverAnswers, ready, 6, 6}, avoided},
		"is partitioned":           {{200, say(503, "", protocol.CutOffHeader+": true"), unready, 6, 6}, avoided},
	} {
		virtual.Run(t, name, func(t *testing.T) {
			var current atomic.Pointer[phase]
			var reached atomic.Int64
			node := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.Method == http.MethodGet {
					current.Load().readyz(w, r)
					return
				}
				reached.Add(1)
				_, _ = io.Copy(io.Discard, r.Body)
				current.Load().calls(w, r)
			})
			addr := virtual.Addr(t)
			c := dial(t, []string{addr, serveBad(t, works).URL}, func(cfg *client.Config) { cfg.NodeTimeout = 300 * time.Millisecond })
			server := new(http.Server)
			defer func() { server.Close() }()
			for i, p := range phases {
				current.Store(&p)
				if p.calls == nil {
					server.Close()
				} else if i == 0 || phases[i-1].calls == nil {
					port, err := virtual.Listen(addr)
					if err != nil {
						t.Fatal(err)
					}
					server = &http.Server{Handler: node}
					go server.Serve(port)
				}
				for range p.seconds {
					if _, err := c.Claim(t.Context(), "k", client.ClaimOptions{}); err != nil {
						t.Fatal(err)
					}
					time.Sleep(time.Second)
				}
				if n := reached.Swap(0); n < p.least || n > p.most {
					t.Errorf("in phase %d, the node got %d calls, want %d to %d", i+1, n, p.least, p.most)
				}
			}
		})
	}
}

// restartingHost is a user's transport, which reads every body. Its port 1 refuses calls until up is set.
type restartingHost struct{ up, used atomic.Bool }

func (h *restartingHost) RoundTrip(r *http.Request) (*http.Response, error) {
	_, _ = io.ReadAll(r.Body)
	if r.URL.Port() == "1" && !h.up.Load() {
		return nil, errors.New("connection refused")
	}
	if r.URL.Port() == "1" && r.Method == http.MethodDelete {
		h.used.Store(true)
	}
	return &http.Response{StatusCode: http.StatusNoContent, Body: http.NoBody}, nil
}

func TestARestartIsNoticedAfterRareCalls(t *testing.T) {
	t.Parallel()
	for minutes := range 12 {
		synctest.Test(t, func(t *testing.T) {
			host := new(restartingHost)
			c, err := client.New(client.Config{Nodes: []string{"127.0.0.1:1", "127.0.0.1:2"}, HTTPClient: &http.Client{Transport: host}})
			if err != nil {
				t.Fatal(err)
			}
			call := func(times int, every time.Duration) {
				for range times {
					time.Sleep(every)
					if err := c.DeleteResource(t.Context(), "r"); err != nil {
						t.Fatal(err)
					}
					synctest.Wait()
				}
			}
			call(minutes, time.Minute)
			host.up.Store(true)
			call(10, time.Second)
			if !host.used.Load() {
				t.Errorf("after %d minutes down, the node got no call for 10 s", minutes)
			}
		})
	}
}

// After a proxy's 404, each other node gets one try. A check of /readyz must not use it up.
func TestANodeThatLoadsGetsACallsLastTry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		notFound := responding(404, "")
		c := newTrio(t, notFound, notFound, killedNode)
		c.deletes(1, time.Second)
		c.become(notFound, notFound, workingNode.except("/readyz", responding(503, unavailableBody)))
		time.Sleep(client.AvoidFor)
		c.BeginAtFirstNode()
		if failed, _ := c.deletes(1, time.Second); failed > 0 {
			t.Error("the call failed")
		}
	})
}

func TestANodeThatLoadsIsPreferredToNodesThatHang(t *testing.T) {
	t.Parallel()
	for _, deadline := range []time.Duration{100 * time.Millisecond, 150 * time.Millisecond, 200 * time.Millisecond, 500 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			c := newTrio(t, killedNode, workingNode, workingNode)
			c.deletes(3, deadline)
			c.become(workingNode.except("/readyz", responding(503, unavailableBody)), hungNode, hungNode)
			c.deletes(50, deadline)                                      // until the first node's pause is over
			if failed, reached := c.deletes(100, deadline); failed > 4 { // each hung node is tested at most twice
				t.Errorf("with %v, %d calls failed, and the nodes got %v", deadline, failed, reached)
			}
		})
	}
}

// A call has time for one refusal and its own request, but not for a second refusal.
func TestACallWaitsOnlyOnceAtAClosedPort(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		refuses := failingWith(&net.OpError{Op: "dial", Err: errors.New("refused")}).after(25 * time.Millisecond)
		slow := workingNode.after(110 * time.Millisecond)
		if failed, _ := newTrio(t, refuses, slow, slow).deletes(100, 150*time.Millisecond); failed > 0 {
			t.Errorf("%d calls failed", failed)
		}
	})
}

// A user's mock simulates an outage. It expects only the call's own requests, with the caller's context.
// A later call may also ask for /readyz.
func TestAStrictMockSeesOnlyTheCallersRequests(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		type expectedPaths struct{}
		strict := func(r *http.Request) (*http.Response, error) {
			if paths, _ := r.Context().Value(expectedPaths{}).(string); !strings.Contains(paths, r.URL.Path) {
				t.Errorf("unexpected request: %s %s", r.Method, r.URL)
			}
			return killedNode(r)
		}
		c := newTrio(t, strict, strict, strict)
		for _, paths := range []string{"/create", "/create /readyz"} {
			ctx := context.WithValue(t.Context(), expectedPaths{}, paths)
			if _, err := c.CreateResource(ctx, 1, client.CreateOptions{}); !errors.Is(err, client.ErrUnavailable) {
				t.Errorf("got %v, want ErrUnavailable", err)
			}
			time.Sleep(time.Minute)
		}
	})
}

// This test is not parallel, as goleak sees the goroutines of all tests.
func TestACallThatAvoidsANodeLeavesNoGoroutine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, before := newTrio(t, killedNode, workingNode, workingNode), goleak.IgnoreCurrent()
		for _, node := range []behavior{killedNode, hungNode, partitionedNode} {
			c.become(node, workingNode, workingNode)
			for range 40 {
				time.Sleep(time.Second)
				if err := c.DeleteResource(t.Context(), "r"); err != nil {
					t.Fatal(err)
				}
				synctest.Wait()
				if err := goleak.Find(before); err != nil {
					t.Fatal(err)
				}
			}
		}
	})
}
