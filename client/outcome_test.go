package client_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httputil"
	"net/url"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/api"
	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/process"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestARunThatBreaksOffIsUnknown(t *testing.T) {
	for name, h := range map[string]http.HandlerFunc{
		"a panic":             func(http.ResponseWriter, *http.Request) { panic("oh") },
		"a panic in response": func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "done"); panic("oh") },
		"a panic before a stream": func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream")
			panic("oh")
		},
		"an abort":      func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
		"the goroutine": func(http.ResponseWriter, *http.Request) { runtime.Goexit() },
		"less than said": func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", "9")
			io.WriteString(w, "done")
		},
		"a status that is none": func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(20) },
	} {
		virtual.Run(t, name, func(t *testing.T) {
			key := "broke-" + strings.ReplaceAll(name, " ", "-")
			s := serve(t, h)
			g := s.post(key, "a")
			if name == "the goroutine" {
				// net/http closes the connection if the handler's goroutine ends.
				if g.err == nil {
					g.refused(504, client.ErrOutcomeUnknown)
				}
			} else {
				g.refused(504, client.ErrOutcomeUnknown)
			}
			s.post(key, "a").refused(409, client.ErrOutcomeUnknown)
			s.ran(1)
		})
	}
}

// TestAnUpstreamThatBreaksOff uses a reverse proxy as the handler.
func TestAnUpstreamThatBreaksOff(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		b := serveBad(t, breakOff)
		target, err := url.Parse(b.URL)
		if err != nil {
			t.Fatal(err)
		}
		proxy := &httputil.ReverseProxy{Transport: virtual.Transport(t), Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(target) },
			ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelInfo)}
		s := serve(t, proxy.ServeHTTP)
		s.post("proxy", "a").refused(504, client.ErrOutcomeUnknown)
		s.post("proxy", "a").refused(409, client.ErrOutcomeUnknown)
		s.ran(1)
	})
}

func TestAHandlerOutOfTime(t *testing.T) {
	t.Parallel()
	limit := func(cfg *client.MiddlewareConfig) { cfg.HandlerTimeout = 300 * time.Millisecond }
	virtual.Run(t, "that returns", func(t *testing.T) {
		s := serve(t, func(w http.ResponseWriter, r *http.Request) { <-r.Context().Done() }, limit)
		s.post("late-returns", "a").refused(504, client.ErrOutcomeUnknown)
		s.post("late-returns", "a").refused(409, client.ErrOutcomeUnknown)
		s.ran(1)
	})
	virtual.Run(t, "that responds", func(t *testing.T) {
		s := serve(t, func(w http.ResponseWriter, r *http.Request) {
			<-r.Context().Done()
			http.Error(w, "late", http.StatusServiceUnavailable)
		}, limit)
		s.post("late-responds", "a").refused(504, client.ErrOutcomeUnknown)
		s.post("late-responds", "a").refused(409, client.ErrOutcomeUnknown)
		s.ran(1)
	})
	virtual.Run(t, "with a large response", func(t *testing.T) {
		half := strings.Repeat("x", 200)
		s := serve(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Length", strconv.Itoa(2*len(half)))
			io.WriteString(w, half)
			<-r.Context().Done()
			io.WriteString(w, half)
		}, limit, func(cfg *client.MiddlewareConfig) { cfg.MaxResponse = 100 })
		s.post("late-large", "a").is(200, half+half, false)
	})
	virtual.Run(t, "that goes on", func(t *testing.T) {
		released, release := gate(t)
		ended := make(chan error, 1)
		s := serve(t, func(w http.ResponseWriter, r *http.Request) {
			<-released
			_, err := io.WriteString(w, "too late")
			ended <- err
		}, limit)
		// The client gets its response while the handler is still running.
		s.post("late-goes-on", "a").refused(504, client.ErrOutcomeUnknown)
		s.post("late-goes-on", "a").refused(409, client.ErrOutcomeUnknown)
		release()
		if err := <-ended; err == nil {
			t.Error("the late response was taken")
		}
		s.ran(1)
	})
}

func TestAResponseAfterWhichARetryRuns(t *testing.T) {
	for name, c := range map[string]struct {
		status int
		after  string // Retry-After
		change func(*client.MiddlewareConfig)
	}{
		"a limit and a pause":   {429, "7", func(*client.MiddlewareConfig) {}},
		"a failure under Retry": {500, "", func(c *client.MiddlewareConfig) { c.OnLapse = client.Retry }},
		"what the service says": {302, "", func(c *client.MiddlewareConfig) { c.NotRecorded = []int{302} }},
	} {
		virtual.Run(t, name, func(t *testing.T) {
			var s *service
			s = serve(t, func(w http.ResponseWriter, r *http.Request) {
				if s.runs.Load() == 1 {
					if c.after != "" {
						w.Header().Set("Retry-After", c.after)
					}
					http.Error(w, "no", c.status)
					return
				}
				created(w, r)
			}, c.change)
			key := "again-" + strings.ReplaceAll(name, " ", "-")
			s.post(key, "a").is(c.status, "no\n", false).has("Retry-After", c.after).has("Idempotency-TTL", "")
			s.post(key, "a").is(201, "order a", false)
			s.post(key, "a").is(201, "order a", true)
			s.ran(2)
		})
	}
}

func TestAResponseThatIsFinalBecauseTheServiceSaysSo(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		for _, status := range []int{429, 500} {
			s := serve(t, func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "no", status) }, func(c *client.MiddlewareConfig) {
				c.OnLapse, c.Recorded = client.Retry, []int{429, 500}
			})
			key := "final-" + strconv.Itoa(status)
			s.post(key, "a").is(status, "no\n", false)
			s.post(key, "a").is(status, "no\n", true)
			s.ran(1)
		}
	})
}

// TestARequestTimeoutIsUnknown responds with 408, once with a short body and once with a long one.
func TestARequestTimeoutIsUnknown(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		for name, body := range map[string]string{"brief": "too slow", "long": strings.Repeat("too slow ", 100)} {
			s := serve(t, func(w http.ResponseWriter, _ *http.Request) { http.Error(w, body, http.StatusRequestTimeout) },
				func(c *client.MiddlewareConfig) { c.MaxResponse = 100 })
			s.post("timeout-"+name, "a").refused(504, client.ErrOutcomeUnknown)
			s.post("timeout-"+name, "a").refused(409, client.ErrOutcomeUnknown)
			s.ran(1)
		}
	})
}

// Nothing was done, however long the response is.
func TestALongResponseThatNothingWasDone(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var s *service
		s = serve(t, func(w http.ResponseWriter, r *http.Request) {
			if s.runs.Load() == 1 {
				w.Header().Set("Retry-After", "7")
				http.Error(w, strings.Repeat("busy ", 100), http.StatusServiceUnavailable)
				return
			}
			created(w, r)
		}, func(c *client.MiddlewareConfig) { c.MaxResponse = 100 })
		s.post("declined-at-length", "a").is(503, strings.Repeat("busy ", 100)+"\n", false).has("Idempotency-TTL", "")
		s.post("declined-at-length", "a").is(201, "order a", false)
		s.ran(2)
	})
}

// The key becomes free only after the handler has returned, and not if the handler breaks off.
func TestALongResponseThatNothingWasDoneAndAPanic(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var s *service
		s = serve(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Retry-After", "7")
			http.Error(w, strings.Repeat("busy ", 100), http.StatusServiceUnavailable)
			claim, _ := client.ClaimFromContext(r.Context())
			if record, err := s.c.Get(r.Context(), claim.Key, client.Linearizable); err != nil || record.State != client.Claimed {
				t.Errorf("while the handler runs its key is %+v, %v", record, err)
			}
			panic("after all")
		}, func(c *client.MiddlewareConfig) { c.MaxResponse = 100 })
		if g := s.post("declined-first", "a"); g.err == nil {
			t.Errorf("the client saw a whole response: %+v", g)
		}
		s.post("declined-first", "a").refused(409, client.ErrOutcomeUnknown)
		s.ran(1)
	})
}

func TestAResponseThatIsNotKept(t *testing.T) {
	large := strings.Repeat("0123456789", 300<<10)
	tests := map[string]struct {
		h      http.HandlerFunc
		status int
		body   string
	}{
		"too large": {func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(201)
			for i := 0; i < len(large); i += 1 << 10 {
				io.WriteString(w, large[i:min(i+1<<10, len(large))])
			}
		}, 201, large},
		"too large at once": {func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, large) }, 200, large},
		"too large by its length": {func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", "3072000")
			io.WriteString(w, large)
		}, 200, large},
		"an event stream": {func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream; charset=utf-8")
			io.WriteString(w, "data: 1\n\n")
			io.WriteString(w, "data: 2\n\n")
		}, 200, "data: 1\n\ndata: 2\n\n"},
		"a status that the cluster does not take": {func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(777)
			io.WriteString(w, "odd")
		}, 777, "odd"},
	}
	for name, tt := range tests {
		virtual.Run(t, name, func(t *testing.T) {
			key := "large-" + strings.ReplaceAll(name, " ", "-")
			s := serve(t, tt.h)
			first := s.post(key, "a").is(tt.status, tt.body, false).has("Idempotency-Key", key).has("Idempotency-TTL", "86400")
			if first.header.Get("Content-Type") == "" {
				t.Error("it has no Content-Type")
			}
			again := s.post(key, "a").refused(410, client.ErrResponseNotKept).has("Idempotent-Replayed", "")
			if !strings.Contains(again.body, `"original_status":`+strconv.Itoa(tt.status)) {
				t.Errorf("the response is %s", again.body)
			}
			s.ran(1)
		})
	}
}

// TestAHeaderThatIsNotUTF8: the name of the file is in Latin-1.
func TestAHeaderThatIsNotUTF8(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Link", "</\xe9/ä>")
			w.Header().Set("Content-Disposition", "attachment; filename=\"M\xe4rz.pdf\"")
			io.WriteString(w, "a file")
		})
		s.post("latin", "a").is(200, "a file", false).has("Content-Disposition", "attachment; filename=\"M\xe4rz.pdf\"")
		s.post("latin", "a").is(200, "a file", true).has("Content-Disposition", `attachment; filename="M%E4rz.pdf"`).has("Link", "</%E9/ä>")
		s.ran(1)
	})
}

// TestAClusterThatTakesLess: if the nodes' limit is below the middleware's, only the status is
// recorded.
func TestAClusterThatTakesLess(t *testing.T) {
	t.Parallel()
	nodes := process.StartCluster(t, 1, "--max-body", "2KiB")
	s := serveOn(t, dial(t, nodes.URLs()), func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, strings.Repeat("x", 3000)) },
		func(cfg *client.MiddlewareConfig) { cfg.Lease, cfg.ClaimTimeout = time.Hour, patience })
	s.post("less", "a").is(200, strings.Repeat("x", 3000), false)
	s.post("less", "a").refused(410, client.ErrResponseNotKept)
	s.ran(1)
}

func TestAStreamThatBreaksOff(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream")
			io.WriteString(w, "data: 1\n\n")
			panic("oh")
		})
		if g := s.post("stream", "a"); g.status != 200 || g.err == nil {
			t.Errorf("the client saw a whole response: %+v", g)
		}
		s.post("stream", "a").refused(410, client.ErrResponseNotKept)
		s.ran(1)
	})
}

func TestTheWriterHidesTheRealOne(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, func(w http.ResponseWriter, r *http.Request) {
			if _, ok := w.(http.Flusher); ok {
				t.Error("it flushes")
			}
			if _, ok := w.(http.Hijacker); ok {
				t.Error("it can be hijacked")
			}
			if _, ok := w.(io.ReaderFrom); ok {
				t.Error("it reads from")
			}
			if _, ok := w.(interface{ Unwrap() http.ResponseWriter }); ok {
				t.Error("it unwraps")
			}
			c := http.NewResponseController(w)
			if !errors.Is(c.Flush(), http.ErrNotSupported) || !errors.Is(c.SetWriteDeadline(time.Now()), http.ErrNotSupported) {
				t.Error("a controller reaches the real one")
			}
			_, _ = io.Copy(w, strings.NewReader("copied"))
		})
		s.post("hides", "a").is(200, "copied", false)
		s.post("hides", "a").is(200, "copied", true)
	})
}

// TestAFencedOutcomeGetsNoResponse removes the record while the handler runs, so that its outcome no
// longer belongs to the key.
func TestAFencedOutcomeGetsNoResponse(t *testing.T) {
	for name, write := range map[string]func(http.ResponseWriter){
		"completed":  func(w http.ResponseWriter) { io.WriteString(w, "2xx") },
		"not kept":   func(w http.ResponseWriter) { io.WriteString(w, strings.Repeat("x", 600<<10)) },
		"broken off": func(http.ResponseWriter) { panic("oh") },
	} {
		virtual.Run(t, name, func(t *testing.T) {
			var s *service
			s = serve(t, func(w http.ResponseWriter, r *http.Request) {
				claim, _ := client.ClaimFromContext(r.Context())
				if err := s.c.Forget(r.Context(), claim.Key, client.ForgetOptions{Force: true}); err != nil {
					t.Error(err)
				}
				write(w)
			})
			s.post("fenced-"+name[:3], "a").refused(504, client.ErrOutcomeUnknown)
			s.ran(1)
		})
	}
}

func TestAnOutcomeThatCannotBeCommitted(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		node := startNodes(t, 1, api.Config{})[0]
		c := dial(t, []string{node.url}, func(cfg *client.Config) { cfg.Timeout = time.Second })
		s := serveOn(t, c, func(w http.ResponseWriter, r *http.Request) {
			node.kill()
			created(w, r)
		}, func(cfg *client.MiddlewareConfig) { cfg.ClaimTimeout = 2 * time.Second })
		s.post("lost", "a").refused(504, client.ErrOutcomeUnknown)
		// Without a cluster nothing runs.
		g := s.post("other", "a").refused(503, client.ErrUnavailable)
		if g.header.Get("Retry-After") == "" || strings.Contains(g.body, "127.0.0.1") {
			t.Errorf("the response is %v %s", g.header, g.body)
		}
		s.ran(1)
	})
}

// TestAResponseIsRecordedOnceTheClusterIsBack stops the majority just when the work is done, for
// longer than the client tries.
func TestAResponseIsRecordedOnceTheClusterIsBack(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var down atomic.Bool
		proxy := proxyToNode(t)
		node := virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if down.Load() {
				say(503, unavailable)(w, r)
				return
			}
			proxy.ServeHTTP(w, r)
		}))
		c := dial(t, []string{node.URL}, func(cfg *client.Config) { cfg.Timeout = 300 * time.Millisecond })
		s := serveOn(t, c, func(w http.ResponseWriter, r *http.Request) { down.Store(true); created(w, r) })
		if g := s.post("outage", "a").refused(504, client.ErrOutcomeUnknown).has("Retry-After", "1"); !strings.Contains(g.body, `"retryable":true`) {
			t.Errorf("the response is %s", g.body)
		}
		down.Store(false)
		charge := func(context.Context, client.Claim) (string, error) { down.Store(true); return "charged", nil }
		if _, err := client.Do(patient(t), c, "do-outage", charge); !errors.Is(err, client.ErrOutcomeUnknown) {
			t.Errorf("the error is %v", err)
		}
		down.Store(false)
		s.post("outage", "a", "Prefer: wait=30").is(201, "order a", true)
		if got, err := client.Do(patient(t), c, "do-outage", charge); got != "charged" || err != nil || down.Load() {
			t.Errorf("the next call got %q, %v, and it ran: %t", got, err, down.Load())
		}
		s.ran(1)
	})
}

// TestAClaimThatWasNotLearntOfIsGivenBack loses every response to a claim until the client gives up.
func TestAClaimThatWasNotLearntOfIsGivenBack(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var responding atomic.Bool
		var lost atomic.Int64
		s := serveOn(t, between(t, func(call string) bool {
			if call != "claim" || responding.Load() {
				return true
			}
			lost.Add(1)
			return false
		}), created, func(cfg *client.MiddlewareConfig) {
			cfg.ClaimTimeout, cfg.Lease = 500*time.Millisecond, 30*time.Second
		})
		s.post("back", "a").refused(503, client.ErrUnavailable)
		if lost.Load() == 0 {
			t.Fatal("no response to a claim was lost")
		}
		responding.Store(true)
		// If the claim was not released, this would fail until the lease expires, and find the key
		// blocked after that.
		s.post("back", "a", "Prefer: wait=30").is(201, "order a", false)
		s.ran(1)
	})
}

// TestTheLeaderDiesWhileHandlersRun kills the leader between the claims and their completion.
func TestTheLeaderDiesWhileHandlersRun(t *testing.T) {
	t.Parallel()
	nodes := process.StartCluster(t, 3)
	killed, goOn := gate(t)
	s := serveOn(t, dial(t, nodes.URLs()), func(w http.ResponseWriter, r *http.Request) {
		<-killed
		created(w, r)
	}, func(cfg *client.MiddlewareConfig) { cfg.Lease, cfg.ClaimTimeout = time.Hour, patience })
	responses := make(chan *got, 8)
	for i := range 8 {
		go func() { responses <- s.post("dies-"+strconv.Itoa(i), "a") }()
	}
	eventually.True(t, "eight runs", func() bool { return s.runs.Load() == 8 })
	nodes[leader(t, nodes)].Kill()
	goOn()
	for range 8 {
		(<-responses).is(201, "order a", false)
	}
	for i := range 8 {
		s.post("dies-"+strconv.Itoa(i), "a").is(201, "order a", true)
	}
	s.ran(8)
}

// leader returns the index of the node that leads.
func leader(t *testing.T, c process.Cluster) int {
	t.Helper()
	at := -1
	eventually.True(t, "a leader", func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		id, err := leaderID(ctx, c.URLs()[0])
		for i := range c {
			if err == nil && id == "n"+strconv.Itoa(i+1) {
				at = i
			}
		}
		return at >= 0
	})
	return at
}
