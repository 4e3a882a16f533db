package client_test

import (
	"cmp"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

// service is a handler behind the middleware, on a real server.
type service struct {
	t    *testing.T
	http *httptest.Server
	c    *client.Client
	runs atomic.Int64
}

// serve starts a service that uses the test's node. change may modify the configuration of the
// middleware.
func serve(t *testing.T, h http.HandlerFunc, change ...func(*client.MiddlewareConfig)) *service {
	t.Helper()
	if !virtual.Active() {
		t.Fatal("call serve within virtual.Test: the middleware has a lease and a claim timeout")
	}
	return serveOn(t, dialOwn(t), h, change...)
}

func serveOn(t *testing.T, c *client.Client, h http.HandlerFunc, change ...func(*client.MiddlewareConfig)) *service {
	t.Helper()
	cfg := client.MiddlewareConfig{Namespace: withGuests, Log: slog.New(slog.NewTextHandler(t.Output(), nil))}
	for _, f := range change {
		f(&cfg)
	}
	s := &service{t: t, c: c}
	s.http = virtual.NewServer(t, client.Middleware(c, cfg)(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.runs.Add(1)
		h(w, r)
	})))
	s.http.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelInfo)
	return s
}

// withGuests is AuthorizationNamespace, but lets guests share their keys.
func withGuests(r *http.Request) (string, error) {
	if r.Header.Get("Authorization") == "" && r.Header.Get("Cookie") == "" {
		return "default", nil
	}
	return client.AuthorizationNamespace(r)
}

func oneUser(*http.Request) (string, error) { return "user 7", nil }

// got is the response that a client got.
type got struct {
	t      *testing.T
	status int
	header http.Header
	body   string
	err    error // why there was no response, or no whole body
}

// post sends a POST with the key, and more headers ("Name: value").
func (s *service) post(key, body string, more ...string) *got {
	s.t.Helper()
	return s.send(http.MethodPost, key, body, more...)
}

func (s *service) send(method, key, body string, more ...string) *got {
	s.t.Helper()
	req, err := http.NewRequestWithContext(patient(s.t), method, s.http.URL+"/orders", strings.NewReader(body))
	if err != nil {
		s.t.Fatal(err)
	}
	if key != "" {
		req.Header.Set("Idempotency-Key", key)
	}
	for _, h := range more {
		name, value, _ := strings.Cut(h, ": ")
		req.Header.Add(name, value)
	}
	return s.do(req)
}

func (s *service) do(req *http.Request) *got {
	s.t.Helper()
	// Use a new connection each time. If a used one breaks, net/http resends a request with a key
	// by itself.
	transport := &http.Transport{DialContext: virtual.DialContext}
	defer transport.CloseIdleConnections()
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return &got{t: s.t, err: err, header: http.Header{}}
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	return &got{s.t, resp.StatusCode, resp.Header, string(b), err}
}

// is checks that the response is the handler's.
func (g *got) is(status int, body string, replayed bool) *got {
	g.t.Helper()
	if g.err != nil || g.status != status || g.body != body || (g.header.Get("Idempotent-Replayed") == "true") != replayed {
		g.t.Fatalf("the response is %d %.200q %v (replayed %q), want %d %.200q", g.status, g.body, g.err, g.header.Get("Idempotent-Replayed"), status, body)
	}
	return g
}

// refused checks that the response is a problem of this type.
func (g *got) refused(status int, slug client.Code) *got {
	g.t.Helper()
	var p struct {
		Type, Title, Detail string
		Status              int
		Retryable           *bool
		Error               struct{ Type, Code, Message string }
	}
	if err := json.Unmarshal([]byte(g.body), &p); err != nil || g.err != nil {
		g.t.Fatalf("the response is %d %.200q, %v", g.status, g.body, g.err)
	}
	if g.status != status || p.Status != status || p.Type != "urn:onced:"+string(slug) || p.Title == "" || p.Detail == "" || p.Retryable == nil ||
		g.header.Get("Content-Type") != "application/problem+json" {
		g.t.Fatalf("the response is %d %.300s, want %d %s", g.status, g.body, status, slug)
	}
	kind := map[int]string{409: "idempotency_error", 422: "idempotency_error", 4: "invalid_request_error", 5: "api_error"}
	if e := p.Error; e.Code != string(slug) || e.Message != p.Detail || e.Type != cmp.Or(kind[status], kind[status/100]) {
		g.t.Errorf("the response %d %.300s has the error %+v", g.status, g.body, e)
	}
	return g
}

func (g *got) has(name, value string) *got {
	g.t.Helper()
	if got := strings.Join(g.header.Values(name), "|"); got != value {
		g.t.Errorf("%s is %q, want %q", name, got, value)
	}
	return g
}

// ran checks that the handler ran n times.
func (s *service) ran(n int64) {
	s.t.Helper()
	if got := s.runs.Load(); got != n {
		s.t.Fatalf("the handler ran %d times, want %d", got, n)
	}
}
