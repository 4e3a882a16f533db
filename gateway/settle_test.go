package gateway

import (
	"context"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/holder"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestTheFirstClientLearnsWhatTheServiceDid(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startLedger(t)
		secret := filepath.Join(t.TempDir(), "secret")
		write := func(value string) {
			if err := os.WriteFile(secret, []byte(value+"\n"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		write("one")
		registry := prometheus.NewRegistry()
		g := startRig(t, 1, func(c *Config) {
			service.settling(c)
			c.Default.SettleHeader, c.Default.SettleHeaderFile, c.Metrics = "X-Secret", secret, registry
		})
		one := g.send(0, post("/charges?how=lost-after", "k", "x")).wants(201).first().wantsHeader("Location", "/charges/1").wantsHeader("X-Request-Id").
			wantsHeader("Onced-Outcome").wantsHeader("Idempotency-Key", "k").wantsHeader("Idempotency-TTL", "86400")
		if !strings.HasSuffix(one.body, " run 1") {
			t.Errorf("the response is %.20q…", one.body)
		}
		g.send(0, post("/charges?how=lost-after", "k", "x")).wants(201).replay().wantsBody(one.body).wantsHeader("Location", "/charges/1")
		service.wantsRuns(1)
		checks := service.asks()
		rec := g.wantsState("k", fsm.State_COMPLETED)
		if len(checks) != 1 {
			t.Fatalf("%d outcome checks", len(checks))
		}
		q := checks[0]
		for name, want := range map[string]string{
			"Onced-Operation": fsm.Key{Namespace: protocol.DefaultNamespace, Key: "k"}.Operation(), "Onced-Fence": strconv.FormatUint(rec.Fence, 10), "Onced-Attempt": "1",
			"X-Secret": "one", "Idempotency-Key": "",
		} {
			if got := q.header.Get(name); got != want {
				t.Errorf("%s of the outcome check is %q, want %q", name, got, want)
			}
		}
		if q.method != "POST" || q.uri != "/outcome" || q.body != "0" {
			t.Errorf("the outcome check is %s %s with %s bytes", q.method, q.uri, q.body)
		}
		write("two") // in flight
		g.send(0, post("/charges?how=lost-after", "k2", "x")).wants(201)
		if got := service.asks()[1].header.Get("X-Secret"); got != "two" {
			t.Errorf("the service is asked with %q", got)
		}
		if n := samples(t, registry)["onced_gateway_questions_total done default"]; n != 2 {
			t.Errorf("%v responses are counted", n)
		}
	})
}

func TestARequestOfWhichNothingWasDoneRunsAgain(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startLedger(t)
		g := startRig(t, 1, service.settling)
		p := g.send(0, post("/charges?how=lost-before", "k", "x")).wantsProblem(502, "upstream-failed").wantsHeader("Retry-After", "1")
		if !strings.Contains(p.body, `"retryable":true`) {
			t.Errorf("the problem is %s", p.body)
		}
		if rec := g.record("k"); rec != nil {
			t.Errorf("a record was left: %v", rec)
		}
		g.send(0, post("/charges", "k", "y")).wants(201).first() // with another body, as the key is free
		service.wantsRuns(1)
	})
}

// TestTheServiceIsAskedAboutItsErrors: the service responds with 500 before it has charged, and after.
func TestTheServiceIsAskedAboutItsErrors(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startLedger(t)
		g := startRig(t, 1, func(c *Config) {
			service.settling(c)
			c.Default.Unknown = []int{500}
			c.Routes = []Route{{Path: "/unasked", Settle: config.SettleOff}}
		})
		g.send(0, post("/charges?how=fails-after", "after", "x")).wants(201).first()
		g.send(0, post("/charges?how=fails-after", "after", "x")).wants(201).replay()
		service.wantsRuns(1)
		g.send(0, post("/charges?how=fails-before", "before", "x")).wantsProblem(502, "upstream-failed").wantsHeader("Retry-After", "1")
		g.send(0, post("/charges", "before", "x")).wants(201).first()
		service.wantsRuns(2)
		asked := len(service.asks())
		service.respondWith(says("500"))
		g.send(0, post("/charges?how=fails-after", "final", "x")).wants(500).first()
		g.send(0, post("/charges?how=fails-after", "final", "x")).wants(500).replay()
		if n := len(service.asks()) - asked; n != 1 {
			t.Errorf("the service was asked %d times about an error that it has confirmed", n)
		}
		g.send(0, post("/unasked?how=fails-after", "unasked", "x")).wants(500).wantsBody("a bug")
		g.send(0, post("/unasked?how=fails-after", "unasked", "x")).wants(500).replay().wantsBody("a bug")
	})
}

// TestARetryLearnsWhatADeadGatewayLeft: a gateway dies after the work and before its record.
func TestARetryLearnsWhatADeadGatewayLeft(t *testing.T) {
	t.Parallel()
	for how, wants := range map[string]func(*reply){
		"lost-after":  func(r *reply) { r.wants(201).replay() },
		"lost-before": func(r *reply) { r.wantsProblem(502, "upstream-failed") }, // the retry runs, and its response is lost too
	} {
		virtual.Run(t, how, func(t *testing.T) {
			service := startLedger(t)
			var first *mortal
			g := startRig(t, 2, func(c *Config) {
				service.settling(c)
				c.Default.Lease = time.Second
				if first == nil {
					first = &mortal{Cluster: c.Cluster}
					c.Cluster = first
				}
			})
			first.dead.Store(true)
			g.send(0, post("/charges?how="+how, "k", "x")).wantsProblem(504, "outcome-unknown")
			wants(g.send(1, post("/charges?how="+how, "k", "x", "Prefer", "wait=30")))
			service.wantsRuns(map[string]int{"lost-after": 1}[how])
		})
	}
}

// TestWhatIsNoResponseOfTheServiceSettlesNothing: a load balancer, cache or page in front of the
// service responds to the outcome checks.
func TestWhatIsNoResponseOfTheServiceSettlesNothing(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startLedger(t)
		registry := prometheus.NewRegistry()
		g := startRig(t, 1, func(c *Config) { service.settling(c); c.Metrics = registry })
		g.gateways[0].settleTime = 50 * time.Millisecond
		fence := func(r *http.Request) string { return r.Header.Get("Onced-Fence") }
		for name, tc := range map[string]struct {
			response func(w http.ResponseWriter, r *http.Request)
			note     string
		}{
			"a page for all paths": {func(w http.ResponseWriter, r *http.Request) { _, _ = w.Write([]byte("<html>")) }, `its Onced-Fence is ""`},
			"an older instance":    {func(w http.ResponseWriter, r *http.Request) { http.NotFound(w, r) }, "its status is 404"},
			"a login":              {func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, "/login", http.StatusFound) }, "its status is 302"},
			"a trailing slash": {func(w http.ResponseWriter, r *http.Request) {
				http.Redirect(w, r, r.URL.Path+"/", http.StatusMovedPermanently)
			}, "only by a trailing slash"},
			"a load balancer": {func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Onced-Fence", fence(r))
				w.Header().Set("Onced-Outcome", "none")
				w.WriteHeader(http.StatusBadGateway)
			}, "its status is 502"},
			"a cache": {func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Onced-Fence", "0")
				w.Header().Set("Onced-Outcome", "none")
			}, `its Onced-Fence is "0"`},
			"a cache that joins": {func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Onced-Fence", fence(r))
				w.Header().Add("Onced-Fence", "1")
				w.Header().Set("Onced-Outcome", "none")
			}, "its Onced-Fence is"},
			"an echo": {func(w http.ResponseWriter, r *http.Request) {
				maps.Copy(w.Header(), r.Header)
			}, `Onced-Outcome is ""`},
			"still at work":       {func(w http.ResponseWriter, r *http.Request) { says("pending")(w, r) }, `Onced-Outcome is "pending"`},
			"no status":           {func(w http.ResponseWriter, r *http.Request) { says("99")(w, r) }, `Onced-Outcome is "99"`},
			"a status of four":    {func(w http.ResponseWriter, r *http.Request) { says("0201")(w, r) }, `Onced-Outcome is "0201"`},
			"a signed status":     {func(w http.ResponseWriter, r *http.Request) { says("+20")(w, r) }, `Onced-Outcome is "+20"`},
			"a status of nothing": {func(w http.ResponseWriter, r *http.Request) { says("600")(w, r) }, `Onced-Outcome is "600"`},
			"two outcomes":        {func(w http.ResponseWriter, r *http.Request) { says("none, none")(w, r) }, `Onced-Outcome is "none, none"`},
			"an unclear one":      {func(w http.ResponseWriter, r *http.Request) { says("408")(w, r) }, "reported 408"},
			"nothing":             {func(w http.ResponseWriter, r *http.Request) { panic(http.ErrAbortHandler) }, "no response"},
			"half of the response": {func(w http.ResponseWriter, r *http.Request) {
				raw(w, "HTTP/1.1 200 OK\r\nOnced-Fence: "+fence(r)+"\r\nOnced-Outcome: 201\r\nContent-Length: 100\r\n\r\nhalf")
			}, "is incomplete"},
		} {
			inCase(t, name, func() {
				service.respondWith(func(w http.ResponseWriter, r *http.Request) bool { tc.response(w, r); return true })
				key := strings.ReplaceAll(name, " ", "-")
				c := post("/charges?how=lost-after", key, "x")
				for _, status := range []int{504, 409} {
					if p := g.send(0, c).wantsProblem(status, "outcome-unknown").wantsHeader("Retry-After", "1"); !strings.Contains(p.body, `"retryable":true`) {
						t.Errorf("the problem is %s", p.body)
					}
				}
				eventually.True(t, "a person to be told: "+tc.note, func() bool {
					return strings.Contains(g.wantsState(key, fsm.State_UNKNOWN).Note.GetText(), tc.note)
				})
				service.respondWith(nil)
				g.send(0, withWait(c)).wants(201).replay()
			})
		}
		service.wantsRuns(17)
		got := samples(t, registry)
		for response, least := range map[string]float64{"ignored": 7, "pending": 8, "unanswered": 2, "done": 17} {
			if n := got["onced_gateway_questions_total "+response+" default"]; n < least {
				t.Errorf("%v responses are counted as %s", n, response)
			}
		}
	})
}

// withWait adds Prefer: wait to the request.
func withWait(c call) call {
	c.header = c.header.Clone()
	c.header.Set("Prefer", "wait=30")
	return c
}

func TestWhatTheServiceSaysIsRecordedLikeItsFirstResponse(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startLedger(t)
		g := startRig(t, 1, func(c *Config) {
			service.settling(c)
			c.Default.MaxResponse, c.Default.KeepHeaders, c.Default.NotRecorded, c.Default.Recorded = 100, []string{"X-Charge"}, []int{401}, []int{425}
		})
		const body = "what the client should have got"
		for name, tc := range map[string]struct {
			response func(w http.ResponseWriter, r *http.Request) bool
			wants    func(*reply)
			freed    bool
		}{
			"headers":           {says("402", "X-Charge", "1", "Set-Cookie", "a=b", "Date", "x"), func(r *reply) { r.wants(402).wantsBody(body).wantsHeader("X-Charge", "1").wantsHeader("Set-Cookie") }, false},
			"no body":           {says("204"), func(r *reply) { r.wants(204).wantsBody("") }, false},
			"recorded":          {says("425"), func(r *reply) { r.wants(425).wantsBody(body) }, false},
			"an error":          {says("500"), func(r *reply) { r.wants(500).wantsBody(body) }, false},
			"a stream":          {says("200", "Content-Type", "text/event-stream"), func(r *reply) { r.wantsProblem(410, "response-not-kept") }, false},
			"too many":          {says("429"), func(r *reply) { r.wantsProblem(502, "upstream-failed") }, true},
			"not recorded":      {says("401"), func(r *reply) { r.wantsProblem(502, "upstream-failed") }, true},
			"unavailable":       {says("503", "Retry-After", "1"), func(r *reply) { r.wantsProblem(502, "upstream-failed") }, true},
			"unavailable after": {says("503"), func(r *reply) { r.wants(503).wantsBody(body) }, false},
			"too long":          {nil, func(r *reply) { r.wantsProblem(410, "response-not-kept") }, false},
		} {
			inCase(t, name, func() {
				service.respondWith(tc.response)
				key := strings.ReplaceAll(name, " ", "-")
				tc.wants(g.send(0, post("/charges?how=lost-after", key, "x")))
				if rec := g.record(key); (rec == nil) != tc.freed || rec != nil && rec.State != fsm.State_COMPLETED {
					t.Fatalf("the record is %v", rec)
				}
				if !tc.freed {
					tc.wants(g.send(0, post("/charges?how=lost-after", key, "x")))
				}
			})
		}
	})
}

// TestAnOldResponseDoesNotFreeANewAttempt: two gateways ask at the same time, and one response arrives
// when the next attempt already runs.
func TestAnOldResponseDoesNotFreeANewAttempt(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startLedger(t)
		g := startRig(t, 2, service.settling)
		g.gateways[0].settleTime = time.Millisecond
		asked, response := make(chan struct{}), make(chan struct{})
		var once sync.Once
		service.respondWith(func(w http.ResponseWriter, r *http.Request) bool {
			slow := false
			once.Do(func() { slow = true })
			if slow {
				close(asked)
				holdUntil(t, response)
				return says("none")(w, r)
			}
			return false
		})
		g.send(0, post("/charges?how=lost-before", "k", "x")).wantsProblem(504, "outcome-unknown")
		receive(t, asked)
		old := g.wantsState("k", fsm.State_UNKNOWN)
		eventually.True(t, "the key to be free", func() bool { // once the other node has applied it
			g.sweep(1)
			return g.record("k") == nil
		})
		next := make(chan *reply, 1)
		go func() { next <- g.send(1, post("/charges?how=held", "k", "x")) }()
		select {
		case <-service.come:
		case r := <-next:
			t.Fatalf("the next attempt does not run: %+v", r)
		}
		close(response)
		eventually.True(t, "the old response to be taken in", func() bool {
			return g.gateways[0].engine.Inquiries() == 0
		})
		if rec := g.wantsState("k", fsm.State_CLAIMED); rec.Fence <= old.Fence {
			t.Errorf("the fence is %d, after %d", rec.Fence, old.Fence)
		}
		close(service.gate)
		(<-next).wants(201).first()
		if n := len(service.asks()); n != 2 {
			t.Errorf("%d outcome checks", n)
		}
	})
}

// The instance of gateway 0 responds to nothing after the charge. That of gateway 1 shares its ledger.
func TestAnotherGatewaySettlesWhatADeadInstanceLeft(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startLedger(t)
		dead := virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/charges" {
				service.work(httptest.NewRecorder(), r)
			}
			panic(http.ErrAbortHandler)
		}))
		instances := []*url.URL{{Scheme: "http", Host: dead.Listener.Addr().String()}, service.url}
		g := startRig(t, 2, func(c *Config) {
			service.settling(c)
			c.Upstreams, instances = instances[:1], instances[1:]
		})
		waiting := make(chan *reply, 1)
		go func() { waiting <- g.send(0, withWait(post("/charges", "k", "x"))) }()
		eventually.True(t, "the note of gateway 0", func() bool {
			rec, _ := g.nodes[1].Lookup(protocol.DefaultNamespace, "k")
			return rec.GetNote() != nil || rec.GetState() == fsm.State_COMPLETED
		})
		g.gateways[1].visitBlocked(t.Context(), func(a holder.UnknownAttempt) bool {
			if a.JustChecked {
				t.Error("a check without a response keeps the other gateway from checking")
			}
			return true
		})
		g.sweep(1)
		if paid := (<-waiting).wants(201).replay(); !strings.HasSuffix(paid.body, " run 1") {
			t.Errorf("the response is %.20q…", paid.body)
		}
		service.wantsRuns(1)
	})
}

func TestAnOperatorsCheckIsMadeWhileAClientWaits(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startLedger(t)
		g := startRig(t, 1, service.settling)
		service.respondWith(func(w http.ResponseWriter, r *http.Request) bool {
			return says("pending"+r.Header.Get("X-Tenant"))(w, r)
		})
		waiting := make(chan *reply, 1)
		go func() { waiting <- g.send(0, withWait(post("/charges?how=lost-after", "k", "x"))) }()
		eventually.True(t, "two checks", func() bool { return len(service.asks()) > 1 })
		o, err := g.nodes[0].Propose(t.Context(), &fsm.Command{
			Kind: fsm.Kind_NOTE, Namespace: protocol.DefaultNamespace, Key: "k", Fence: g.record("k").GetFence(), Note: fsm.CheckRequested,
			Origin: &fsm.Origin{Repeat: []*fsm.Header{{Name: "X-Tenant", Value: "7"}}},
		})
		if err != nil || o.Code != fsm.Code_OK {
			t.Fatalf("%v, %v", o, err)
		}
		eventually.True(t, "the result for that tenant", func() bool { return strings.Contains(g.record("k").GetNote().GetText(), "pending7") })
		service.respondWith(nil)
		(<-waiting).wants(201)
	})
}

// sweep makes gateway i look for blocked keys that nobody retries.
func (g *rig) sweep(i int) { g.gateways[i].engine.Sweep(g.t.Context(), g.gateways[i].visitBlocked) }

// TestOnlyLostAttemptsOfOwnRoutesAreAskedAbout is about keys that nobody retries.
func TestOnlyLostAttemptsOfOwnRoutesAreAskedAbout(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service, other := startLedger(t), startLedger(t)
		place := 0
		g := startRig(t, 3, func(c *Config) {
			service.settling(c)
			c.Routes = []Route{{Path: "/unasked", Settle: config.SettleOff}}
			switch place++; place {
			case 2: // a gateway from before it had settle
				c.Default.Settle = ""
			case 3:
				other.settling(c)
				c.Service = "other"
			}
		})
		for _, gateway := range g.gateways {
			gateway.settleTime = time.Millisecond
		}
		service.respondWith(says("pending"))
		g.send(0, post("/charges?how=lost-after", "lost", "x")).wantsProblem(504, "outcome-unknown")
		g.send(0, post("/unasked?how=lost-after", "unasked", "x")).wantsProblem(504, "outcome-unknown")
		g.send(1, post("/charges?how=lost-after", "before", "x")).wantsProblem(504, "outcome-unknown")
		done := make(chan *reply, 1)
		go func() { done <- g.send(0, post("/charges?how=held", "alive", "x")) }()
		receive(t, service.come)
		asked := len(service.asks())
		service.respondWith(nil)
		eventually.True(t, "the lost attempt to be asked about", func() bool {
			g.sweep(2)
			g.sweep(0)
			return g.record("lost").GetState() == fsm.State_COMPLETED
		})
		g.send(0, post("/charges?how=lost-after", "before", "x")).wantsProblem(409, "outcome-unknown")
		g.send(0, post("/charges?how=held", "alive", "x")).wantsProblem(409, "in-progress")
		for key, state := range map[string]fsm.State{"unasked": fsm.State_UNKNOWN, "before": fsm.State_UNKNOWN, "alive": fsm.State_CLAIMED} {
			g.wantsState(key, state)
		}
		for _, q := range service.asks()[asked:] {
			if name := (fsm.Key{Namespace: protocol.DefaultNamespace, Key: "lost"}).Operation(); q.header.Get("Onced-Operation") != name {
				t.Errorf("the service was asked about another attempt: %v", q.header)
			}
		}
		if n := len(other.asks()); n != 0 {
			t.Errorf("another service was asked %d times", n)
		}
		close(service.gate)
		(<-done).wants(201).first()
	})
}

// listingFrom is a cluster that expects each list of blocked keys to begin at one namespace.
type listingFrom struct {
	Cluster
	t         *testing.T
	namespace string
}

func (c listingFrom) Blocked(ctx context.Context, after fsm.Key, limit int) ([]fsm.Held, error) {
	if after != (fsm.Key{Namespace: c.namespace}) {
		c.t.Errorf("the list begins after %+v, want %s", after, c.namespace)
	}
	return c.Cluster.Blocked(ctx, after, limit)
}

// TestAServiceListsOnlyItsOwnBlockedKeys: the namespaces sort as pay-eu/…, pay/…, pay2/….
func TestAServiceListsOnlyItsOwnBlockedKeys(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service, name := startLedger(t), services("pay-eu", "pay", "pay2")
		service.respondWith(says("pending"))
		g := startRig(t, 3, func(c *Config) {
			name(c)
			service.settling(c)
			c.Cluster = listingFrom{c.Cluster, t, c.Service + "/"}
		})
		for i, gateway := range g.gateways {
			gateway.settleTime = time.Millisecond
			g.send(i, post("/charges?how=lost-after", "k", "x")).wantsProblem(504, "outcome-unknown")
		}
		for i, gateway := range g.gateways {
			eventually.True(t, "the node to have the keys of all services", func() bool {
				all, _ := g.nodes[i].Blocked(t.Context(), fsm.Key{}, blockedPage)
				return len(all) == 3
			})
			var found []any
			gateway.visitBlocked(t.Context(), func(lost holder.UnknownAttempt) bool { found = append(found, lost.Key); return true })
			if own := (fsm.Key{Namespace: gateway.cfg.Service + "/default", Key: "k"}); len(found) != 1 || found[0] != own {
				t.Errorf("%s finds %v", gateway.cfg.Service, found)
			}
		}
	})
}

func TestManyRetriesCostTheServiceOneOutcomeCheckAtATime(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startLedger(t)
		g := startRig(t, 1, service.settling)
		g.gateways[0].settleTime = time.Millisecond
		service.respondWith(says("pending"))
		c := post("/charges?how=lost-after", "k", "x")
		g.send(0, c).wantsProblem(504, "outcome-unknown")
		var all sync.WaitGroup
		for range 30 {
			all.Go(func() { g.send(0, withWait(c)).wants(201).replay().wantsHeader("Preference-Applied", "wait=30") })
		}
		eventually.True(t, "all to wait", func() bool { return g.gateways[0].waiters.InFlight() == 30 })
		service.respondWith(nil)
		all.Wait()
		service.wantsRuns(1)
	})
}

func TestAGatewayDoesNotStartWithoutTheValueOfItsHeader(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	for content, want := range map[string]string{"": "does not hold one line of text", "a\nsecret": "does not hold one line of text", "missing": "no such file"} {
		if content != "missing" {
			if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}
		} else {
			os.Remove(file)
		}
		err := checkSettleHeaders([]*route{newRoute(Route{}, Settings{Settle: "/outcome", SettleHeader: "X-Secret", SettleHeaderFile: file}.WithDefaults(defaults))})
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "a\n") {
			t.Errorf("%q: got %v, want %s", content, err, want)
		}
	}
}
