package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/gateway"
	"github.com/onced/onced/internal/tests/inprocess"
	"github.com/onced/onced/internal/tests/loopback"
)

// shop is a service for agents that buy. It is behind a gateway with the settings of docs/gateway/routes.md.
type shop struct {
	t        *testing.T
	service  *httptest.Server
	cluster  gateway.Cluster
	block    string // the settings on the page
	settings *gatewayCmd
	url      string        // of the gateway
	waits    chan struct{} // a value for each request that would wait for another

	mu      sync.Mutex
	orders  int              // that were placed
	respond http.HandlerFunc // nil: place an order
	outcome string           // the response to the gateway's outcome checks
}

// startShop reads the settings from the page, as a user would paste them.
func startShop(t *testing.T, protocol string) *shop {
	t.Helper()
	s := &shop{t: t, waits: make(chan struct{}, 100)}
	s.service = httptest.NewServer(http.HandlerFunc(s.serve))
	t.Cleanup(s.service.Close)
	for _, block := range yamlOf(t, "../../docs/gateway/routes.md") {
		if strings.Contains(block, "preset: "+protocol+"\n") {
			s.block = block
		}
	}
	s.cluster = watchedCluster{inprocess.Start(t, inprocess.Configs(t, 1))[0], s.waits}
	s.configure(s.block)
	return s
}

// configure opens a gateway with these settings.
func (s *shop) configure(text string) {
	s.t.Helper()
	s.settings = parseGateway(s.t, text)
	if warnings, err := s.settings.splitErrors(s.settings.configErrors()); err != nil || len(warnings) > 0 || text == "" {
		s.t.Fatal(err, warnings, text)
	}
	s.openGateway(s.cluster)
}

// openGateway has agents reach the shop through a new gateway.
func (s *shop) openGateway(to gateway.Cluster) {
	s.t.Helper()
	log := slog.New(slog.DiscardHandler)
	cfg := s.settings.gatewayConfig(to, nil, log, nil)
	cfg.Upstreams[0], _ = url.Parse(s.service.URL)
	g, err := gateway.New(cfg)
	if err != nil {
		s.t.Fatal(err)
	}
	server := httptest.NewUnstartedServer(nil)
	server.Config = gateway.NewHTTPServer(g, log)
	server.Start()
	s.t.Cleanup(func() { server.Close(); g.Close() })
	s.url = server.URL
}

// watchedCluster tells when a request would wait for another one.
type watchedCluster struct {
	gateway.Cluster
	waits chan<- struct{}
}

func (c watchedCluster) Begin(ctx context.Context, m *fsm.Command, wait time.Duration) (*fsm.Outcome, error) {
	if wait > 0 {
		c.waits <- struct{}{}
	}
	return c.Cluster.Begin(ctx, m, wait)
}

func (s *shop) serve(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get("Signature") != "" {
		w.Header().Set("Signature", "sig1=:c2hvcA==:")
	}
	s.mu.Lock()
	respond, outcome := s.respond, s.outcome
	s.mu.Unlock()
	switch {
	case r.URL.Path == "/checkout_outcome":
		w.Header().Set("Onced-Fence", r.Header.Get("Onced-Fence"))
		w.Header().Set("Onced-Outcome", outcome)
		fmt.Fprint(w, `{"status":"completed"}`)
	case respond != nil:
		respond(w, r)
	default:
		s.place(w)
	}
}

// place places an order. The response is another one each time.
func (s *shop) place(w http.ResponseWriter) {
	s.mu.Lock()
	s.orders++
	order := s.orders
	s.mu.Unlock()
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusCreated)
	fmt.Fprintf(w, `{"id":"session_%d","status":"ready_for_payment"}`, order)
}

// setHandler makes f handle the service's requests from now on. With nil, the service places orders.
func (s *shop) setHandler(f http.HandlerFunc) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.respond = f
}

// settles has the service give this response to the gateway's outcome checks.
func (s *shop) settles(outcome string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.outcome = outcome
}

// placed returns how many orders were placed since it was last called.
func (s *shop) placed() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.orders
	s.orders = 0
	return n
}

// holds has the service keep one request waiting. It returns once that has arrived, and an agent gets
// its response after release is called.
func (s *shop) holds(send func()) (release func()) {
	s.t.Helper()
	arrived, released, responded := make(chan struct{}), make(chan struct{}), make(chan struct{})
	s.setHandler(func(w http.ResponseWriter, _ *http.Request) {
		close(arrived)
		<-released
		s.place(w)
	})
	go func() { defer close(responded); send() }()
	select {
	case <-arrived:
	case <-time.After(time.Minute):
		s.t.Fatal("the request did not reach the service")
	}
	return func() { close(released); <-responded }
}

// buyer sends requests as an agent does.
type buyer struct {
	t      *testing.T
	shop   *shop
	header map[string]string
}

// purchase is what an agent sends.
type purchase struct{ method, path, key, body string }

type agentResponse struct {
	t      *testing.T
	status int
	header http.Header
	body   string
}

// with returns the same agent with another value of a header.
func (b *buyer) with(name, value string) *buyer {
	other := *b
	other.header = maps.Clone(b.header)
	other.header[name] = value
	return &other
}

// send checks that the response repeats the key and the Request-Id, whatever it is.
func (b *buyer) send(p purchase) *agentResponse {
	b.t.Helper()
	id := "request_" + rand.Text()
	r, err := http.NewRequest(p.method, b.shop.url+p.path, strings.NewReader(p.body))
	if err != nil {
		b.t.Fatal(err)
	}
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Request-Id", id)
	if p.key != "" {
		r.Header.Set("Idempotency-Key", p.key)
	}
	for name, value := range b.header {
		r.Header.Set(name, value)
	}
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		b.t.Fatal(err)
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		b.t.Fatal(err)
	}
	if res.Header.Get("Idempotency-Key") != p.key || res.Header.Get("Request-Id") != id {
		b.t.Errorf("the response %d to %s with key %q has %v", res.StatusCode, id, p.key, res.Header)
	}
	return &agentResponse{b.t, res.StatusCode, res.Header, string(body)}
}

func (a *agentResponse) wants(status int) *agentResponse {
	a.t.Helper()
	if a.status != status {
		a.t.Fatalf("status %d, want %d: %s", a.status, status, a.body)
	}
	return a
}

// repeats checks that a is the response to a retry of what first is the response to.
func (a *agentResponse) repeats(first *agentResponse) {
	a.t.Helper()
	if a.status != first.status || a.body != first.body || a.header.Get("Signature") != first.header.Get("Signature") || a.header.Get("Idempotent-Replayed") != "true" {
		a.t.Errorf("the retry got %d %s %v, and the first try %d %s %v", a.status, a.body, a.header, first.status, first.body, first.header)
	}
}

// wantsError checks that the body has exactly these fields besides its text for people.
func (a *agentResponse) wantsError(status int, text string, fields map[string]string) *agentResponse {
	a.t.Helper()
	a.wants(status)
	got := map[string]string{}
	if err := json.Unmarshal([]byte(a.body), &got); err != nil || got[text] == "" {
		a.t.Fatalf("the error is %s: %v", a.body, err)
	}
	delete(got, text)
	if fmt.Sprint(got) != fmt.Sprint(fields) || a.header.Get("Content-Type") != "application/json" {
		a.t.Errorf("the error is %s, want %v", a.body, fields)
	}
	return a
}

// wantsRetryAfter checks that the agent learns when to come back.
func (a *agentResponse) wantsRetryAfter() {
	a.t.Helper()
	if after, err := strconv.Atoi(a.header.Get("Retry-After")); err != nil || after < 1 {
		a.t.Errorf("Retry-After is %q", a.header.Get("Retry-After"))
	}
}

// wantsKept checks for how many hours the response is kept.
func (a *agentResponse) wantsKept(hours int) {
	a.t.Helper()
	if ttl, _ := strconv.Atoi(a.header.Get("Idempotency-TTL")); ttl != hours*3600 {
		a.t.Errorf("it is kept for %d s", ttl)
	}
}

// TestACP has the rules of the Agentic Commerce Protocol for keys, by the sections of its
// rfc.agentic_checkout.md. Section 3.1, which headers a response repeats, is checked by send.
func TestACP(t *testing.T) {
	t.Parallel()
	s := startShop(t, "acp")
	agentOf := func(t *testing.T) *buyer {
		return &buyer{t, s, map[string]string{"Authorization": "Bearer api_key_1", "API-Version": "2026-04-17"}}
	}
	const cart = `{"currency":"usd","line_items":[{"id":"item_7","quantity":2}],"buyer":null,"capabilities":{}}`
	const card = `{"payment_method":{"type":"card","number":"4000000000000002"}}`
	create := func(key, body string) purchase { return purchase{"POST", "/checkout_sessions", key, body} }
	refusal := func(code string) map[string]string { return map[string]string{"type": "invalid_request", "code": code} }

	t.Run("6.1 every POST has a key", func(t *testing.T) {
		agent := agentOf(t)
		for _, p := range []purchase{
			create("", cart), {"POST", "/agentic_commerce/delegate_payment", "", card},
			{"POST", "/carts", "", cart}, {"PUT", "/carts/cart_1", "", cart}, {"POST", "/carts/cart_1/cancel", "", ""},
		} {
			agent.send(p).wantsError(400, "message", refusal("idempotency_key_required"))
			p.key = "every"
			first := agent.send(p).wants(201)
			agent.send(p).repeats(first)
		}
	})
	t.Run("6.1 a key is any text of up to 255 characters", func(t *testing.T) {
		agent := agentOf(t)
		s.placed()
		keys := []string{"order 7", "order 8", "order7", `a,"b`, strings.Repeat("k", 255), strings.Repeat("é", 255)}
		for _, key := range keys {
			first := agent.send(create(key, cart)).wants(201)
			agent.send(create(key, cart)).repeats(first)
		}
		if n := s.placed(); n != len(keys) {
			t.Errorf("%d keys placed %d orders", len(keys), n)
		}
		agent.send(create(strings.Repeat("k", 256), cart)).wantsError(400, "message", refusal("key_invalid"))
	})
	t.Run("3.1 a signature does not replace Authorization", func(t *testing.T) {
		signer := &buyer{t, s, map[string]string{"Signature": "c2lnbmVk", "API-Version": "2026-04-17"}}
		signer.send(create("signed", cart)).wantsError(401, "message", refusal("unauthenticated"))
	})
	t.Run("an authentication needs no key, and has the errors of a checkout", func(t *testing.T) {
		agent := agentOf(t)
		p := purchase{"POST", "/delegate_authentication", "", card}
		agent.send(p).wants(201)
		p.key = "3ds"
		first := agent.send(p).wants(201)
		agent.send(p).repeats(first)
		p.body = "{}"
		agent.send(p).wantsError(422, "message", refusal("idempotency_conflict"))
	})
	t.Run("6.1 a key counts for one agent and endpoint", func(t *testing.T) {
		agent := agentOf(t)
		s.placed()
		for _, path := range []string{"/checkout_sessions", "/checkout_sessions/session_1", "/checkout_sessions/session_1/complete", "/checkout_sessions/session_1/cancel"} {
			agent.send(purchase{"POST", path, "endpoint", cart}).wants(201)
		}
		other := agent.with("Authorization", "Bearer api_key_2")
		other.send(create("endpoint", cart)).wants(409) // it may be the first agent's retry with a renewed token
		other.send(create("endpoint", `{"items":[]}`)).wants(201)
		if n := s.placed(); n != 5 {
			t.Errorf("%d requests reached the service, want 5", n)
		}
	})
	t.Run("6.2 and 6.3 an equal body is replayed", func(t *testing.T) {
		agent := agentOf(t)
		first := agent.send(create("equal", cart)).wants(201)
		s.placed()
		agent.send(create("equal", cart)).repeats(first)
		const equal = ` {"capabilities":{}, "buyer":null, "line_items":[{"quantity":2.0,"id":"item_7"}], "currency":"usd"}`
		for _, media := range []string{"application/json", "application/json; charset=utf-8", ""} {
			agent.with("Content-Type", media).send(create("equal", equal)).repeats(first)
		}
		if n := s.placed(); n != 0 {
			t.Errorf("%d retries placed an order", n)
		}
	})
	t.Run("6.4 another body is refused", func(t *testing.T) {
		agent := agentOf(t)
		const two = `{"line_items":[{"id":"a"},{"id":"b"}],"buyer":null}`
		agent.send(create("other", two)).wants(201)
		for _, body := range []string{`{"line_items":[{"id":"b"},{"id":"a"}],"buyer":null}`, `{"line_items":[{"id":"a"},{"id":"b"}]}`, `{"line_items":[{"id":"a"}],"buyer":null}`} {
			agent.send(create("other", body)).wantsError(422, "message", refusal("idempotency_conflict"))
		}
	})
	t.Run("6.4 a request in flight is not repeated", func(t *testing.T) {
		agent := agentOf(t)
		release := s.holds(func() { agent.send(create("flight", cart)) })
		agent.send(create("flight", cart)).wantsError(409, "message", refusal("idempotency_in_flight")).wantsRetryAfter()
		release()
		s.setHandler(nil)
		agent.send(create("flight", cart)).wants(201)
	})
	t.Run("6.6 a response is kept for a day", func(t *testing.T) {
		agent := agentOf(t)
		agent.send(create("day", cart)).wants(201).wantsKept(24)
	})
	t.Run("a new token is tried", func(t *testing.T) {
		agent := agentOf(t)
		s.setHandler(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) })
		agent.send(create("token", cart)).wants(401)
		s.setHandler(nil)
		agent.send(create("token", cart)).wants(201)
	})
	t.Run("a 5xx is kept while the service cannot be asked", func(t *testing.T) {
		agent := agentOf(t)
		s.setHandler(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusInternalServerError) })
		first := agent.send(create("kept", cart)).wants(500)
		s.setHandler(nil)
		agent.send(create("kept", cart)).repeats(first)
	})

	s.configure(strings.ReplaceAll(s.block, "#", "")) // as the page says
	t.Run("6.5 a 5xx is not kept", func(t *testing.T) {
		agent := agentOf(t)
		s.setHandler(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusInternalServerError) })
		s.settles("none")
		agent.send(create("5xx", cart)).wantsError(503, "message", map[string]string{"type": "service_unavailable", "code": "upstream_failed"}).wantsRetryAfter()
		s.setHandler(nil)
		agent.send(create("5xx", cart)).wants(201)
		s.placed()
		// Here the service has charged before it failed.
		s.setHandler(func(w http.ResponseWriter, _ *http.Request) {
			s.place(httptest.NewRecorder())
			w.WriteHeader(http.StatusInternalServerError)
		})
		s.settles("200")
		first := agent.send(create("charged", cart)).wants(200)
		agent.send(create("charged", cart)).repeats(first)
		if n := s.placed(); n != 1 {
			t.Errorf("the customer was charged %d times", n)
		}
		s.setHandler(nil)
	})
}

// TestUCP has the rules of the Universal Commerce Protocol for keys, by the headings of its signatures.md
// and the REST binding of checkouts. The cases of the protocol's own tests are among them.
func TestUCP(t *testing.T) {
	t.Parallel()
	s := startShop(t, "ucp")
	const good, bad = "sig1=:Z29vZA==:", "sig1=:YmFk:"
	agentOf := func(t *testing.T) *buyer {
		return &buyer{t, s, map[string]string{
			"UCP-Agent":       `profile="https://agent.example/.well-known/ucp"`,
			"Signature-Input": `sig1=("@method" "@authority" "@path" "ucp-agent" "idempotency-key" "content-digest" "content-type");keyid="agent-1"`,
			"Signature":       good,
		}}
	}
	const cart = `{"line_items":[{"item":{"id":"item_7"},"quantity":2}]}`
	create := func(key, body string) purchase { return purchase{"POST", "/checkout-sessions", key, body} }
	refusal := func(code string) map[string]string { return map[string]string{"code": code} }

	t.Run("a duplicate gets the same response, and another payload 409", func(t *testing.T) {
		agent := agentOf(t)
		for _, p := range []purchase{
			create("duplicate", cart), {"PUT", "/checkout-sessions/session_1", "duplicate", cart},
			{"POST", "/checkout-sessions/session_1/complete", "duplicate", `{"payment":{"instruments":[{"handler_id":"pay","selected":true}]}}`},
			{"POST", "/checkout-sessions/session_1/cancel", "duplicate", ""},
			{"POST", "/carts", "duplicate", cart}, {"PUT", "/carts/cart_1", "duplicate", cart}, {"POST", "/carts/cart_1/cancel", "duplicate", ""},
			{"POST", "/booking-sessions/stay_1/complete", "duplicate", "{}"},
		} {
			s.placed()
			first := agent.send(p).wants(201)
			agent.send(p).repeats(first)
			p.body += " " // the same JSON, but other bytes
			agent.send(p).wantsError(409, "content", refusal("idempotency_conflict"))
			if n := s.placed(); n != 1 {
				t.Errorf("%s %s ran %d times", p.method, p.path, n)
			}
		}
	})
	t.Run("a key is required", func(t *testing.T) {
		agent := agentOf(t)
		agent.send(create("", cart)).wantsError(400, "content", refusal("idempotency_key_required"))
	})
	t.Run("a key counts for one agent", func(t *testing.T) {
		agent := agentOf(t)
		agent.send(create("agent", cart)).wants(201)
		s.placed()
		agent.with("UCP-Agent", `profile="https://other.example/.well-known/ucp"`).send(create("agent", cart)).wants(201)
		if s.placed() != 1 {
			t.Error("an agent that signs its requests got the checkout of another")
		}
		agent.with("UCP-Agent", "").send(create("agent", cart)).wantsError(400, "content", refusal("namespace_required"))
	})
	t.Run("409 means another payload only", func(t *testing.T) {
		agent := agentOf(t)
		release := s.holds(func() { agent.send(create("flight", cart)) })
		agent.with("Prefer", "wait=0").send(create("flight", cart)).wantsError(503, "content", refusal("idempotency_in_flight")).wantsRetryAfter()
		for len(s.waits) > 0 {
			<-s.waits
		}
		retry := make(chan *agentResponse)
		go func() { retry <- agent.send(create("flight", cart)) }()
		select {
		case <-s.waits:
		case a := <-retry:
			t.Fatalf("the retry did not wait: %d %s", a.status, a.body)
		}
		release()
		(<-retry).wants(201)
		s.setHandler(nil)
	})
	t.Run("a wrong signature is not final", func(t *testing.T) {
		agent := agentOf(t)
		s.setHandler(func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Signature") != good {
				w.WriteHeader(http.StatusUnauthorized)
				return
			}
			s.place(w)
		})
		forged := agent.with("Signature", bad)
		forged.send(create("signature", cart)).wants(401)
		first := agent.send(create("signature", cart)).wants(201)
		forged.send(create("signature", cart)).repeats(first) // which only the service could refuse
		s.setHandler(nil)
	})
	t.Run("an error that comes before any work is not final", func(t *testing.T) {
		agent := agentOf(t)
		for _, status := range []int{400, 401, 403, 422, 424} { // those of the overview, Error Codes
			s.setHandler(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) })
			agent.send(create(fmt.Sprint(status), cart)).wants(status)
			s.setHandler(nil)
			agent.send(create(fmt.Sprint(status), cart)).wants(201)
		}
	})
	t.Run("a response is kept for two days", func(t *testing.T) {
		agent := agentOf(t)
		agent.send(create("days", cart)).wants(201).wantsKept(48)
	})
	t.Run("a 503 is not final if the service says that it has done nothing", func(t *testing.T) {
		s.configure(strings.ReplaceAll(s.block, "#", "")) // as the page says
		agent := agentOf(t)
		s.settles("none")
		s.setHandler(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) })
		agent.send(create("away", cart))
		s.setHandler(nil)
		agent.send(create("away", cart)).wants(201)
	})
	t.Run("nothing runs if the store fails", func(t *testing.T) {
		agent := agentOf(t)
		s.placed()
		s.settings.Nodes, s.settings.ReqTimeout = []string{loopback.Refusing(t)}, 100*time.Millisecond
		nodes, err := s.settings.connect(slog.New(slog.DiscardHandler), prometheus.NewRegistry())
		if err != nil {
			t.Fatal(err)
		}
		defer nodes.Close()
		s.openGateway(nodes)
		agent.send(create("store", cart)).wantsError(503, "content", refusal("unavailable")).wantsRetryAfter()
		if s.placed() != 0 {
			t.Error("an order was placed")
		}
	})
}
