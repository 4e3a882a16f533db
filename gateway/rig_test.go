package gateway

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/gateway/identity"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/inprocess"
	"github.com/onced/onced/internal/tests/virtual"
)

// patience is a timeout that only a failing test reaches.
const patience = 30 * time.Second

var defaults = Defaults.Default

// rig is a cluster of real nodes in this process. Each has a gateway, and all gateways have the
// same upstream.
type rig struct {
	t        testing.TB
	nodes    []*cluster.Node
	gateways []*Gateway
	servers  []*httptest.Server
	upstream *upstreamServer
	client   *http.Client
}

// startRig starts n nodes within virtual.Test. tune may be nil.
func startRig(t testing.TB, n int, tune func(*Config)) *rig {
	t.Helper()
	if !virtual.Active() {
		t.Fatal("on the real clock, leases expire by chance: use virtual.Test or startTCPRig")
	}
	g := newRig(t, n, tune)
	for _, server := range g.servers {
		server.Start()
	}
	return g
}

// startTCPRig starts a rig on real sockets and the real clock, for tests of TCP's own behaviour. They
// only wait for events: a single node stays the leader, and no timeout is shorter than patience.
func startTCPRig(t testing.TB, tune func(*Config)) *rig {
	t.Helper()
	g := newRig(t, 1, func(c *Config) {
		c.Dial, c.Default.Lease, c.IdleTimeout = nil, patience, patience
		if tune != nil {
			tune(c)
		}
	})
	g.gateways[0].goneTimeout = patience
	g.gateways[0].upstreams.Instances[0].Pool.DialTimeout = patience
	g.servers[0].Config.ReadHeaderTimeout = patience
	g.servers[0].Start()
	return g
}

func byAuthorization(c *Config) { c.Default.Namespace = config.AuthorizationNamespace }

// newRig returns a rig whose servers are not started yet. Unless tune chooses a scope, it takes keys without a credential.
func newRig(t testing.TB, n int, tune func(*Config)) *rig {
	t.Helper()
	g := &rig{t: t, upstream: startUpstream(t), client: newClient(t), nodes: inprocess.Start(t, inprocess.Configs(t, n))}
	log := slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelError}))
	for _, node := range g.nodes {
		cfg := Config{Cluster: node, Upstreams: []*url.URL{g.upstream.url}, Dial: virtual.DialContext, Log: log}
		if tune != nil {
			tune(&cfg)
		}
		if cfg.Default.Namespace == "" && cfg.Default.CallerURL == "" {
			cfg.Default.Namespace = "optional-authorization"
			if slices.ContainsFunc(cfg.Routes, func(r Route) bool { return r.CallerURL != "" }) {
				byAuthorization(&cfg)
			}
		}
		gateway, err := New(cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(gateway.Close)
		server := virtual.NewUnstartedServer(t, gateway)
		server.Config = NewHTTPServer(gateway, log)
		g.gateways, g.servers = append(g.gateways, gateway), append(g.servers, server)
	}
	return g
}

// newClient returns a client that follows no redirect, and decompresses nothing.
func newClient(t testing.TB) *http.Client {
	transport := virtual.Transport(t)
	transport.MaxIdleConnsPerHost, transport.DisableCompression = 64, true
	return &http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
}

// withLatency makes each read from the upstream take a microsecond. Otherwise a response takes no virtual time.
//
// A test whose client stops reading needs it. httputil.ReverseProxy flushes the header on another
// goroutine. If that came after a write that blocks, it would wait for a mutex, and stop the clock.
func withLatency(c *Config) {
	c.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := virtual.DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return slowReads{conn}, nil
	}
}

type slowReads struct{ net.Conn }

func (c slowReads) Read(b []byte) (int, error) {
	defer time.Sleep(time.Microsecond)
	return c.Conn.Read(b)
}

// inCase runs one of several cases that share a rig, and names it if it is the first to fail. It stands in
// for t.Run, which virtual.Test does not allow.
func inCase(t testing.TB, name string, check func()) {
	failedBefore := t.Failed()
	defer func() {
		if t.Failed() && !failedBefore {
			t.Logf("the case that failed is %q", name)
		}
	}()
	check()
}

// receive returns the next value of c, and ends the test if none comes.
func receive[T any](t testing.TB, c <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-c:
	case <-time.After(patience):
		t.Fatalf("nothing was received within %v", patience)
	}
	return value
}

// holdUntil holds a handler until the gate is closed. It also returns when the test ends, so that the
// servers of a failed test can stop.
func holdUntil(t testing.TB, gate <-chan struct{}) {
	select {
	case <-gate:
	case <-t.Context().Done():
	}
}

// reply is the response that a client got.
type reply struct {
	t      testing.TB
	status int
	header http.Header
	body   string
	err    error // the response was incomplete
}

// call is a request before it is sent.
type call struct {
	method, path, body string
	header             http.Header
}

// post returns a POST with a key, and more headers as names and values.
func post(path, key, body string, header ...string) call {
	c := call{method: http.MethodPost, path: path, body: body, header: http.Header{}}
	if key != "" {
		c.header.Set("Idempotency-Key", key)
	}
	for i := 0; i < len(header); i += 2 {
		c.header.Add(header[i], header[i+1])
	}
	return c
}

// send sends c to gateway i.
func (g *rig) send(i int, c call) *reply {
	g.t.Helper()
	return g.sendWithin(g.t.Context(), i, c)
}

func (g *rig) sendWithin(ctx context.Context, i int, c call) *reply {
	g.t.Helper()
	var body io.Reader
	if c.body != "" {
		body = strings.NewReader(c.body)
	}
	r, err := http.NewRequestWithContext(ctx, c.method, g.servers[i].URL+c.path, body)
	if err != nil {
		g.t.Fatal(err)
	}
	maps.Copy(r.Header, c.header)
	if host := c.header.Get("Host"); host != "" {
		r.Host = host
		r.Header.Del("Host")
	}
	res, err := g.client.Do(r)
	if err != nil {
		return &reply{t: g.t, err: err}
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	return &reply{t: g.t, status: res.StatusCode, header: res.Header, body: string(b), err: err}
}

func (a *reply) wants(status int) *reply {
	a.t.Helper()
	if a.err != nil {
		a.t.Fatalf("no whole response: %v", a.err)
	}
	if a.status != status {
		a.t.Fatalf("status %d, want %d; body %s", a.status, status, a.body)
	}
	return a
}

func (a *reply) wantsProblem(status int, slug string) *reply {
	a.t.Helper()
	a.wants(status)
	var p struct {
		Type      string
		Status    int
		Detail    string
		Retryable *bool
		Error     struct{ Type, Code, Message string }
	}
	if err := json.Unmarshal([]byte(a.body), &p); err != nil || p.Type != "urn:onced:"+slug || p.Status != status || p.Retryable == nil {
		a.t.Fatalf("response %d %s (%v), want problem %s", a.status, a.body, err, slug)
	}
	kind := map[int]string{409: "idempotency_error", 422: "idempotency_error", 4: "invalid_request_error", 5: "api_error"}
	if e := p.Error; e.Code != slug || e.Message != p.Detail || e.Type != cmp.Or(kind[status], kind[status/100]) {
		a.t.Errorf("response %d %s has the error %+v", a.status, a.body, e)
	}
	return a
}

func (a *reply) wantsHeader(name string, values ...string) *reply {
	a.t.Helper()
	if got := a.header.Values(name); strings.Join(got, "|") != strings.Join(values, "|") {
		a.t.Errorf("header %s: %q, want %q", name, got, values)
	}
	return a
}

func (a *reply) wantsBody(body string) *reply {
	a.t.Helper()
	if a.body != body {
		a.t.Errorf("body %q, want %q", a.body, body)
	}
	return a
}

// first and replay check the headers of a recorded response.
func (a *reply) first() *reply {
	a.t.Helper()
	return a.wantsHeader("Idempotent-Replayed")
}

func (a *reply) replay() *reply {
	a.t.Helper()
	if ttl, err := strconv.Atoi(a.header.Get("Idempotency-TTL")); err != nil || ttl <= 0 {
		a.t.Errorf("Idempotency-TTL is %q", a.header.Get("Idempotency-TTL"))
	}
	return a.wantsHeader("Idempotent-Replayed", "true")
}

// record returns the record of a key.
func (g *rig) record(key string) *fsm.Record {
	g.t.Helper()
	return g.recordIn(protocol.DefaultNamespace, key)
}

func (g *rig) recordIn(namespace, key string) *fsm.Record {
	g.t.Helper()
	o, err := g.nodes[0].Propose(g.t.Context(), &fsm.Command{Kind: fsm.Kind_READ, Namespace: namespace, Key: key})
	if err != nil {
		g.t.Fatal(err)
	}
	return o.Record
}

func (g *rig) wantsState(key string, state fsm.State) *fsm.Record {
	g.t.Helper()
	rec := g.record(key)
	if rec.GetState() != state {
		g.t.Fatalf("record of %s is %v, want %v", key, rec.GetState(), state)
	}
	return rec
}

// awaitWaiter waits until a request to the first gateway waits for another attempt.
func (g *rig) awaitWaiter() {
	g.t.Helper()
	eventually.True(g.t, "a request to wait", func() bool { return g.gateways[0].waiters.InFlight() == 1 })
}

// hit is one request as it reached the upstream.
type hit struct {
	method, uri, body, host string
	header                  http.Header
}

// upstreamServer is a real HTTP service that records the requests that reach it. Their path says
// how it behaves; see behave.
type upstreamServer struct {
	t    testing.TB
	url  *url.URL
	stop func()

	mu   sync.Mutex
	hits []hit
	gate chan struct{} // requests to /held wait until it is closed
	come chan struct{} // gets a value for each request to /held
}

func startUpstream(t testing.TB) *upstreamServer {
	t.Helper()
	u := &upstreamServer{t: t, gate: make(chan struct{}), come: make(chan struct{}, 256)}
	server := virtual.NewServer(t, http.HandlerFunc(u.serve))
	u.url, _ = url.Parse(server.URL)
	u.stop = sync.OnceFunc(func() { u.open(); server.CloseClientConnections(); server.Close() })
	t.Cleanup(u.stop)
	return u
}

// open lets the requests to /held continue, now and later.
func (u *upstreamServer) open() {
	u.mu.Lock()
	defer u.mu.Unlock()
	select {
	case <-u.gate:
	default:
		close(u.gate)
	}
}

// awaitHeld waits until a request has come to /held.
func (u *upstreamServer) awaitHeld() {
	u.t.Helper()
	receive(u.t, u.come)
}

func (u *upstreamServer) seen() []hit {
	u.mu.Lock()
	defer u.mu.Unlock()
	return append([]hit(nil), u.hits...)
}

// wantsHits checks how many requests reached the upstream, and returns them.
func (u *upstreamServer) wantsHits(n int) []hit {
	u.t.Helper()
	hits := u.seen()
	if len(hits) != n {
		u.t.Fatalf("the upstream was hit %d times, want %d: %+v", len(hits), n, hits)
	}
	return hits
}

func (u *upstreamServer) serve(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	u.mu.Lock()
	u.hits = append(u.hits, hit{r.Method, r.RequestURI, string(body), r.Host, r.Header.Clone()})
	count := len(u.hits)
	u.mu.Unlock()
	u.behave(w, r, count)
}

// raw writes raw bytes as the response, and closes the connection.
func raw(w http.ResponseWriter, bytes string) {
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		panic(err)
	}
	defer conn.Close()
	_, _ = io.WriteString(conn, bytes)
}

func (u *upstreamServer) behave(w http.ResponseWriter, r *http.Request, count int) {
	switch path := r.URL.Path; {
	case path == "/held":
		u.come <- struct{}{}
		holdUntil(u.t, u.gate)
		fmt.Fprintf(w, "run %d", count)
	case path == "/rich":
		h := w.Header()
		h["Link"] = []string{"<a>; rel=x", "<b>; rel=y"}
		h.Set("Content-Type", "application/pdf")
		h.Set("Location", "/charges/1")
		h.Set("X-Charge", "ch_1")
		h.Set("X-Request-Id", "r1")
		h.Set("Connection", "X-Hop")
		h.Set("X-Hop", "1")
		h.Set("Idempotent-Replayed", "true") // it has its own store
		h.Set("Idempotency-TTL", "5")
		http.SetCookie(w, &http.Cookie{Name: "session", Value: "secret"})
		w.WriteHeader(http.StatusCreated)
		_, _ = w.Write([]byte("\x00\xffbinary"))
	case strings.HasPrefix(path, "/status/"):
		status, _ := strconv.Atoi(path[len("/status/"):])
		if after := r.URL.Query().Get("after"); after != "" {
			w.Header().Set("Retry-After", after)
		}
		w.WriteHeader(status)
		if status != 204 && status != 304 {
			fmt.Fprintf(w, "run %d", count)
		}
	case path == "/breaks-before":
		raw(w, "")
	case path == "/breaks-in-header":
		raw(w, "HTTP/1.1 200 OK\r\nContent-Le")
	case path == "/breaks-in-body":
		raw(w, "HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nhalf")
	case path == "/breaks-in-chunk":
		raw(w, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n")
	case path == "/no-status":
		raw(w, "HTTP/1.1 000 Nothing\r\nContent-Length: 2\r\n\r\nok")
	case path == "/no-http":
		raw(w, "220 smtp.example.com ESMTP\r\n")
	case path == "/hints":
		w.Header().Set("Link", "</s.css>; rel=preload")
		w.WriteHeader(http.StatusEarlyHints)
		fmt.Fprintf(w, "run %d", count)
	case path == "/events":
		w.Header().Set("Content-Type", "text/event-stream; charset=utf-8")
		fmt.Fprintf(w, "data: %d\n\n", count)
	case path == "/large":
		size, _ := strconv.Atoi(r.URL.Query().Get("size"))
		if r.URL.Query().Get("length") != "" {
			w.Header().Set("Content-Length", strconv.Itoa(size))
		}
		_, _ = io.WriteString(w, strings.Repeat("x", size))
	case path == "/busy":
		w.Header().Set("Retry-After", "1")
		w.WriteHeader(http.StatusServiceUnavailable)
		size, _ := strconv.Atoi(r.URL.Query().Get("size"))
		_, _ = io.WriteString(w, strings.Repeat("x", size))
	case path == "/trailers":
		w.Header().Set("Trailer", "X-Sum")
		fmt.Fprintf(w, "run %d", count)
		w.Header().Set("X-Sum", "1")
	case path == "/switch", path == "/offer" && r.Header.Get("Upgrade") != "":
		echo(w, r)
	default:
		fmt.Fprintf(w, "run %d", count)
	}
}

// echo switches protocols, and then sends back what it receives.
func echo(w http.ResponseWriter, r *http.Request) {
	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		panic(err)
	}
	defer conn.Close()
	_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: "+r.Header.Get("Upgrade")+"\r\n\r\n")
	_, _ = io.Copy(conn, buffered)
}

// lockedBuffer is a log that can be written and read at the same time.
type lockedBuffer struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.String()
}

func newRoute(r Route, d Settings) *route { return newRoutes(identity.NewRouter("", []Route{r}, d))[0] }
