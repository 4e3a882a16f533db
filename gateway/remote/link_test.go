package remote

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/httpserver"
	"github.com/onced/onced/internal/link"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// overLink calls send, and checks that none of its commands reaches m as an HTTP request of its own.
func (c *Cluster) overLink(t *testing.T, m *testNode, send func()) {
	t.Helper()
	var requests atomic.Int64
	m.put(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
		if r.Method == http.MethodPost && r.Context().Value(http.ServerContextKey) != nil {
			requests.Add(1)
		}
		handler.ServeHTTP(w, r)
	})
	c.awaitLink(t)
	send()
	if n := requests.Load(); n > 0 {
		t.Errorf("%d commands have gone past the link", n)
	}
}

// lines is a log that tests read.
type lines struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *lines) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *lines) has(s string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Contains(l.text.String(), s)
}

// responded returns how many commands the metrics count with this status.
func responded(t *testing.T, metrics *prometheus.Registry, status int) float64 {
	t.Helper()
	families, err := metrics.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		for _, m := range f.Metric {
			if l := m.Label; f.GetName() == "onced_http_requests_total" && l[0].GetValue() == "POST" && l[1].GetValue() == commandsPath && l[2].GetValue() == fmt.Sprint(status) {
				return m.Counter.GetValue()
			}
		}
	}
	return 0
}

func TestEachCommandOnALinkIsCheckedAndCounted(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		metrics, audit := prometheus.NewRegistry(), new(lines)
		node, trusted := startSecure(t, viaLink, func(m *testNode) {
			m.api.Metrics, m.api.Audit = metrics, httpserver.NewAudit(slog.New(slog.NewTextHandler(audit, nil)))
		})
		var token atomic.Pointer[string]
		token.Store(new(node.createToken("first", fsm.Role_GATEWAY)))
		c := connect(t, []*testNode{node}, func(cfg *Config) {
			cfg.File, cfg.Token = trusted, *token.Load()
			cfg.Renew = func() (*cert.File, string, error) { return trusted, *token.Load(), nil }
		})
		c.propose(t, fsm.Kind_COMPLETE, "k", c.begin(t, "k", fsm.Code_GRANTED))
		c.overLink(t, node, func() { c.begin(t, "k", fsm.Code_REPLAY) })
		if got := responded(t, metrics, http.StatusOK); got != 3 {
			t.Errorf("of 3 commands %v are counted", got)
		}

		// This link is not the gateway's, which would retire it as soon as a check is refused.
		l, err := (*c.nodes.Load())[0].openLink(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		if o, _, err := node.node.ChangeToken(t.Context(), &fsm.Command{Kind: fsm.Kind_REVOKE_TOKEN, Token: &fsm.Token{Id: "first"}}); err != nil || o.Code != fsm.Code_OK {
			t.Fatalf("revoke: %v, %v", o, err)
		}
		replay, err := claimOf("k").MarshalVT()
		if err != nil {
			t.Fatal(err)
		}
		if a, err := l.Do(t.Context(), link.Request{Body: replay}); err != nil || a.Status != http.StatusUnauthorized {
			t.Errorf("a revoked token gets %d, %v", a.Status, err)
		}
		if responded(t, metrics, http.StatusUnauthorized) != 1 || !audit.has(`address=127.0.0.1 method=POST route=/v1/commands target="" status=401`) {
			t.Error("the refusal is not counted, or not in the audit log")
		}

		token.Store(new(node.createToken("second", fsm.Role_GATEWAY)))
		c.begin(t, "k", fsm.Code_REPLAY)
		eventually.True(t, "a link with the new token", func() bool { return c.awaitLink(t).access.token == *token.Load() })
	})
}

func TestLongCommandsGoPastTheLinkAndLongResponsesOverIt(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 1, viaLink, nil)
		c := connect(t, nodes, nil)
		body := make([]byte, 1<<20)
		rand.Read(body)
		fence := c.begin(t, "k", fsm.Code_GRANTED).Record.Fence
		if _, err := c.Propose(t.Context(), &fsm.Command{Kind: fsm.Kind_COMPLETE, Namespace: "default", Key: "k", Fence: fence, Response: fsm.NewResponse(201, nil, body)}); err != nil {
			t.Fatal(err)
		}
		c.overLink(t, nodes[0], func() {
			if got, err := c.begin(t, "k", fsm.Code_REPLAY).Record.Response.Plain(); err != nil || !bytes.Equal(got, body) {
				t.Errorf("%d bytes are replayed (%v)", len(got), err)
			}
		})
	})
}

// behind returns a Cluster that reaches m through a reverse proxy, and its log. While drops is set,
// the proxy drops the gateway's frames. before, which may be nil, handles each request for an
// upgrade first, and reports whether to pass it on.
func behind(t *testing.T, m *testNode, drops *atomic.Bool, before func(http.ResponseWriter, *http.Request) bool) (*Cluster, *lines) {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: m.addr})
	proxy.Transport = virtual.Transport(t)
	proxy.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug)
	proxy.ModifyResponse = func(res *http.Response) error {
		if conn, upgraded := res.Body.(io.ReadWriteCloser); upgraded {
			res.Body = lossy{conn, drops}
		}
		return nil
	}
	server := virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Upgrade") == "" || before == nil || before(w, r) {
			proxy.ServeHTTP(w, r)
		}
	}))
	log := new(lines)
	return connect(t, nil, func(cfg *Config) {
		cfg.Nodes, cfg.Log = []string{server.Listener.Addr().String()}, slog.New(slog.NewTextHandler(log, nil))
	}), log
}

// lossy drops what is written to it while drops is set.
type lossy struct {
	io.ReadWriteCloser
	drops *atomic.Bool
}

func (c lossy) Write(b []byte) (int, error) {
	if c.drops.Load() {
		return len(b), nil
	}
	return c.ReadWriteCloser.Write(b)
}

func TestNoCommandFailsBehindAProxyThatPassesNoLink(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		upgrade    func(http.ResponseWriter, *http.Request) bool
		dropFrames bool
	}{
		"it removes Upgrade":    {upgrade: func(_ http.ResponseWriter, r *http.Request) bool { r.Header.Del("Upgrade"); return true }},
		"it removes Connection": {upgrade: func(_ http.ResponseWriter, r *http.Request) bool { r.Header.Del("Connection"); return true }},
		"it refuses":            {upgrade: func(w http.ResponseWriter, _ *http.Request) bool { w.WriteHeader(http.StatusForbidden); return false }},
		"it disconnects":        {upgrade: func(http.ResponseWriter, *http.Request) bool { panic(http.ErrAbortHandler) }},
		"it never responds":     {upgrade: func(_ http.ResponseWriter, r *http.Request) bool { <-r.Context().Done(); return false }},
		"it drops frames":       {dropFrames: true},
	} {
		virtual.Run(t, name, func(t *testing.T) {
			var drops atomic.Bool
			drops.Store(tc.dropFrames)
			c, log := behind(t, startNodes(t, 1, viaLink, nil)[0], &drops, tc.upgrade)
			c.begin(t, t.Name(), fsm.Code_GRANTED)
			eventually.True(t, "the gateway to give up", func() bool { return log.has("commands cannot share a connection") })
			c.begin(t, t.Name(), fsm.Code_IN_FLIGHT)
			if log.has("does not accept this gateway's token") {
				t.Errorf("the proxy's refusal counts as one of the node:\n%s", &log.text)
			}
		})
	}
}

// The node responds to HTTP requests, but a firewall has forgotten the link.
func TestACommandOnALinkThatIsLostInSilenceIsSentAgain(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var drops atomic.Bool
		c, _ := behind(t, startNodes(t, 1, viaLink, nil)[0], &drops, nil)
		c.awaitLink(t)
		drops.Store(true)
		c.begin(t, "k", fsm.Code_GRANTED)
		drops.Store(false)
		c.awaitLink(t)
	})
}

func TestANodeThatStopsRespondsToWhatIsOnItsLinks(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 1, viaLink, nil)
		c := connect(t, nodes, nil)
		l, stopped := c.awaitLink(t), make(chan error, 1)
		nodes[0].put(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
			if r.Method == http.MethodPost {
				go func() { stopped <- nodes[0].server.Shutdown(t.Context()) }()
				eventually.True(t, "the link to be retired", func() bool { return l.Ping(t.Context()) != nil })
			}
			handler.ServeHTTP(w, r)
		})
		c.begin(t, "k", fsm.Code_GRANTED)
		if err := <-stopped; err != nil {
			t.Error(err)
		}
	})
}

func TestALinkStaysIfItCannotBeReplaced(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 1, viaLink, nil)
		c := connect(t, nodes, nil)
		n := &node{cluster: c, endpoint: endpoint{nodes[0].addr, nodes[0].addr}, pool: (*c.nodes.Load())[0].pool} // nothing watches it
		defer n.retireLink()
		if err := n.replaceLink(t.Context()); err != nil {
			t.Fatal(err)
		}
		nodes[0].put(func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
			w.WriteHeader(http.StatusServiceUnavailable)
		})
		if err := n.replaceLink(t.Context()); err == nil || !strings.HasSuffix(err.Error(), "is 503 Service Unavailable") {
			t.Errorf("the error is %v", err)
		}
		if l := n.link.Load(); l == nil || l.Ping(t.Context()) != nil {
			t.Error("the link is gone")
		}
	})
}

func TestAnUnreadyNodeIsAskedLessAndLessOften(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 1, viaRequests, nil)
		var checks atomic.Int32
		nodes[0].put(func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
			checks.Add(1)
			w.WriteHeader(http.StatusServiceUnavailable)
		})
		startedAt := time.Now()
		c := New(Config{Nodes: []string{nodes[0].addr}, Log: slog.New(slog.DiscardHandler), dial: virtual.DialContext})
		defer c.Close()
		eventually.True(t, "26 checks", func() bool { return checks.Load() >= 26 })
		if took := time.Since(startedAt); took < 2*time.Second { // 1.3 s without a growing pause
			t.Errorf("they took only %v", took)
		}
	})
}
