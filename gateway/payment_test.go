package gateway

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/gateway/identity"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

const uuid = "6f1c2a9e-77b0-4c3d-9a55-0d2b1e7c8f34"

// payments is a shop behind one node. Each of its gateways has another route for /charges.
type payments struct {
	*rig
	shop     *webshop
	log      *lockedBuffer
	registry *prometheus.Registry // of the last gateway
}

func startPayments(t *testing.T, kind shopKind, routes ...Settings) *payments {
	return startPaymentsAt(t, kind, "/charges", routes...)
}

func startPaymentsAt(t *testing.T, kind shopKind, path string, routes ...Settings) *payments {
	p := &payments{rig: startRig(t, 1, nil), shop: startShop(t, kind), log: new(lockedBuffer)}
	p.gateways, p.servers = nil, nil
	for _, s := range routes {
		p.registry = prometheus.NewRegistry()
		g, err := New(Config{
			Cluster: p.nodes[0], Upstreams: []*url.URL{p.shop.url}, Routes: []Route{{Path: path, Settings: s}}, Default: Settings{Namespace: config.AuthorizationNamespace},
			Log: slog.New(slog.NewTextHandler(p.log, nil)), Metrics: p.registry, Dial: virtual.DialContext,
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(g.Close)
		server := virtual.NewServer(t, g)
		p.gateways, p.servers = append(p.gateways, g), append(p.servers, server)
	}
	return p
}

// buying returns a request for an order. Its key is the name of the order and a UUID.
func buying(path, order string, header ...string) call {
	return post(path, order+uuid, fmt.Sprintf(`{"order": %q, "card": "visa"}`, order), append(header, "Content-Type", "application/json")...)
}

func (c call) withKey(key string) call {
	c.header = c.header.Clone()
	c.header.Set("Idempotency-Key", key)
	return c
}

func (p *payments) wantsCharges(order string, charges, bookings int) {
	p.t.Helper()
	if c, b := p.shop.count(order); c != charges || b != bookings {
		p.t.Errorf("%s has %d charges and %d bookings, want %d and %d", order, c, b, charges, bookings)
	}
}

func (p *payments) fail(order string, f fault) { p.shop.with(func() { p.shop.faults[order] = f }) }

var (
	payment        = Settings{Preset: config.PresetPayment}
	settledPayment = Settings{Preset: config.PresetPayment, Settle: "/charges/outcome", CallerURL: "/me", Same: []string{"order"}}
	ann1, ann2     = shopToken("opaque", "ann", 1), shopToken("opaque", "ann", 2)
)

func TestAPaymentRunsOnceWhoeverSendsIt(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		p := startPayments(t, shopKind{}, Settings{}, Settings{Preset: config.PresetPayment, RenewedToken: "run"}, payment)
		p.send(2, buying("/charges", "a", ann1...)).wants(201)
		p.send(2, buying("/charges", "a", ann2...)).wantsProblem(409, "credential-changed")
		p.send(0, buying("/charges", "a", ann2...)).wantsProblem(409, "credential-changed") // a gateway that has no preset yet
		p.send(0, buying("/charges", "a", ann1...)).wants(201).replay()
		reordered := buying("/charges", "a", ann1...)
		reordered.body = `{"card":"visa","order":"a"}`
		p.send(2, reordered).wants(201).replay()
		p.wantsCharges("a", 1, 1)
		p.send(1, buying("/charges", "a", ann2...)).wants(201).first()

		p.send(0, buying("/charges", "b", shopToken("JWT", "ann", 1)...)).wants(201) // from before the preset
		p.send(2, buying("/charges", "b", shopToken("JWT", "ann", 1)...)).wants(201).replay()
		p.send(2, buying("/charges", "b", shopToken("JWT", "ann", 2)...)).wantsProblem(409, "credential-changed")

		p.send(2, buying("/charges", "c", ann1...).withKey("order-7")).wants(201).first()
		p.send(2, buying("/charges", "c", ann2...).withKey("order-7")).wantsProblem(409, "credential-changed")
	})
}

func TestARetryWithAnotherTokenIsRetryableWhileTheRequestIsInFlight(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		p := startPayments(t, shopKind{}, payment)
		slow := func(token []string) call { return post("/charges", uuid, `{"order":"a","card":"slow"}`, token...) }
		done := make(chan *reply, 1)
		go func() { done <- p.send(0, slow(ann1)) }()
		receive(t, p.shop.come)
		if a := p.send(0, slow(ann2)); a.status != 409 || !strings.Contains(a.body, `"retryable":true`) {
			t.Errorf("the retry got %d %s", a.status, a.body)
		}
		close(p.shop.gate)
		(<-done).wants(402)
	})
}

func TestAddingCallerURLKeepsKeys(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		p := startPayments(t, shopKind{}, Settings{}, Settings{CallerURL: "/me", Cancel: new(true)})
		cancel := func(order string, token []string) call {
			return post("/.well-known/onced/cancel", order+uuid, `{"path":"/charges"}`, token...)
		}
		p.send(0, buying("/charges", "a", ann1...)).wants(201)
		p.send(1, buying("/charges", "a", ann1...)).wants(201).replay()
		p.send(1, cancel("a", ann1)).wantsProblem(409, "credential-changed")

		p.send(0, buying("/charges", "b", shopToken("JWT", "ann", 1)...)).wants(201)
		p.send(1, buying("/charges", "b", shopToken("JWT", "ann", 2)...)).wantsProblem(409, "credential-changed")
		p.send(1, cancel("b", shopToken("JWT", "ann", 2))).wantsProblem(409, "credential-changed")

		// With a second credential, the token may be that of an app, and the response another user's.
		p.send(0, buying("/charges", "c", append(ann1, "Cookie", "user=1")...)).wants(201)
		p.send(1, buying("/charges", "c", append(ann1, "Cookie", "user=2")...)).wantsProblem(409, "credential-changed")

		p.send(0, buying("/charges", "e", append(ann1, "X-User", "1")...)).wants(201)
		p.send(1, buying("/charges", "e", append(ann1, "X-User", "2")...)).wantsProblem(409, "credential-changed")

		p.send(0, buying("/payouts", "d", ann1...)).wants(201) // another route still has the earlier namespace
		// So "completed" would be wrong.
		p.send(1, cancel("d", ann1)).wantsProblem(409, "credential-changed")
		p.send(1, buying("/charges", "d", ann1...)).wants(201).first()
		p.send(1, buying("/charges", "d", ann2...)).wants(201).replay()

		withCookie := append(shopToken("JWT", "ann", 1), "Cookie", "theme=dark")
		p.send(1, buying("/charges", "f", withCookie...)).wants(201)
		p.send(0, buying("/charges", "f", withCookie...)).wantsProblem(409, "credential-changed")
	})
}

func TestAPaymentIsFoundAfterAChangeOfIgnore(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		ignoring := func(paths ...string) Settings { return Settings{Preset: config.PresetPayment, Ignore: paths} }
		p := startPayments(t, shopKind{}, ignoring("items.*.trace"), ignoring("items.*.trace", "sent_at"))
		buy := func(token []string) call {
			c := buying("/charges", "a", token...)
			c.body = `{"order":"a","card":"visa","sent_at":1,"items":[{"sku":1,"trace":2}]}`
			return c
		}
		p.send(0, buy(ann1)).wants(201)
		p.send(1, buy(ann1)).wants(201).replay()
		p.send(1, buy(ann2)).wantsProblem(409, "credential-changed")
	})
}

func TestASharedJWTBlocksNoShortKeyOfAStranger(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		p := startPayments(t, shopKind{}, Settings{Preset: config.PresetPayment, CallerURL: "/me", Namespace: "caller,header:X-User", CallerHeaders: []string{"Authorization", "X-User"}})
		as := func(user string) []string { return append(shopToken("JWT", "app", 1), "X-User", user) }
		p.send(0, buying("/charges", "a", as("ann")...).withKey("order-7")).wants(201)
		p.send(0, buying("/charges", "a", as("bob")...).withKey("order-7")).wants(201).first()
		p.send(0, post("/.well-known/onced/cancel", "order-7", `{"path":"/charges"}`, as("eve")...)).wants(200)
	})
}

func TestWithoutThePresetUsersOfOneAppMayHaveEqualKeys(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		p := startPayments(t, shopKind{}, Settings{CallerURL: "/me", CallerID: []string{"user"}, CallerHeaders: []string{"Authorization", "X-User"}})
		for _, user := range []string{"ann", "bob"} {
			p.send(0, buying("/charges", "renewal", append(shopToken("JWT", "app", 1), "X-User", user)...)).wants(201).first()
		}
	})
}

func TestOnlyTheLedgersWordIsFinal(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		withLists := settledPayment
		withLists.NotRecorded = config.StatusClass(4)
		p := startPayments(t, shopKind{ledger: "marked"}, withLists)
		p.fail("after", failsAfter) // the first response that this gateway sees
		p.send(0, buying("/charges", "after", ann1...)).wants(201).first().wantsBody("order after").wantsHeader("Onced-Ledger")
		p.send(0, buying("/charges", "after", ann2...)).wants(201).replay().wantsHeader("Onced-Ledger")
		p.fail("before", failsBefore)
		p.send(0, buying("/charges", "before", ann1...)).wants(500).wantsBody("out of memory\n").wantsHeader("Idempotency-TTL")
		p.send(0, buying("/charges", "before", ann1...)).wants(201).first().wantsHeader("Onced-Ledger")
		p.fail("lost", providerFails)
		p.send(0, buying("/charges", "lost", ann1...)).wants(201)
		for _, order := range []string{"after", "before", "lost"} {
			p.wantsCharges(order, 1, 1)
		}
		p.shop.with(func() {
			request := p.shop.arrivals[0].header
			check := p.shop.checks[slices.IndexFunc(p.shop.checks, func(h http.Header) bool {
				return h.Get(protocol.OperationHeader) == request.Get(protocol.OperationHeader)
			})]
			if len(request.Get(protocol.FingerprintHeader)) != 64 || check.Get(protocol.FingerprintHeader) != request.Get(protocol.FingerprintHeader) ||
				check.Get(protocol.MethodHeader) != "POST" || check.Get(protocol.PathHeader) != "/charges" || check.Get("X-Forwarded-Proto") != "http" {
				t.Errorf("the request had %v, and its outcome check %v", request, check)
			}
		})
		if problems := p.gateways[0].Problems(); len(problems) > 0 {
			t.Errorf("the route has problems: %v", problems)
		}
	})
}

func TestAServiceThatDoesNotMarkIsBelieved(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		p := startPayments(t, shopKind{ledger: "unmarked"}, settledPayment)
		p.send(0, buying("/charges", "a", ann1...)).wants(201)
		eventually.True(t, "the probe", func() bool { return len(p.gateways[0].Problems()) == 1 })
		p.fail("b", failsAfter)
		p.send(0, buying("/charges", "b", ann1...)).wants(500)
		p.send(0, buying("/charges", "b", ann1...)).wants(500).replay()
		if text := p.gateways[0].Problems()[0].Text; !strings.Contains(text, "upgrade ledger.sql") {
			t.Errorf("the problem is %s", text)
		}
	})
}

func TestABrokenOutcomeCheckShowsBeforeTheFirstCrash(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		p := startPayments(t, shopKind{}, Settings{Settle: "/charges/outcome"}, settledPayment)
		p.send(1, buying("/charges", "a", append(ann1, "Host", "shop.example")...)).wants(201)
		eventually.True(t, "the probe", func() bool { return len(p.gateways[1].Problems()) == 1 })
		p.shop.with(func() {
			if probe := p.shop.checks[0]; probe.Get(protocol.OperationHeader) != probeOperation || probe.Get("X-Forwarded-Host") != "shop.example" {
				t.Errorf("the probe has %v", probe)
			}
		})
		p.gateways[1].settleTime = 0
		p.fail("b", failsAfter)
		p.send(1, buying("/charges", "b", append(ann1, "Prefer", "wait=0")...)).wantsProblem(504, "outcome-unknown")
		p.fail("c", failsAfter)
		p.send(0, buying("/charges", "c", ann1...)).wants(500) // without the preset
		p.send(0, buying("/charges", "c", ann1...)).wants(500).replay()
	})
}

func TestARecordOfAnotherRouteHidesNoPayment(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		p := startPayments(t, shopKind{}, payment, Settings{Preset: config.PresetPayment, CallerURL: "/me"})
		p.send(1, buying("/charges", "a", ann1...)).wants(201)
		p.send(1, post("/payouts", "a"+uuid, `{"card":"declined"}`, ann1...)).wants(402)
		p.send(1, buying("/charges", "a", ann1...)).wants(201).replay()

		p.send(0, buying("/charges", "b", ann1...)).wants(201)
		changed := buying("/charges", "b", ann1...)
		changed.body = `{"order":"b","card":"visa","sent_at":2}`
		p.send(1, changed).wantsProblem(422, "key-reused")
	})
}

func TestARedirectToTheLoginIsNoPurchase(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		p := startPayments(t, shopKind{loginRedirect: true}, Settings{CallerURL: "/me"})
		p.send(0, buying("/charges", "a", ann1...)).wants(201)
		p.shop.with(func() { p.shop.ended[ann1[1]] = true })
		p.send(0, buying("/charges", "b", ann1...)).wants(302).wantsHeader("Idempotency-TTL")
		p.send(0, buying("/charges", "b", ann2...)).wants(201).first()
	})
}

func TestARefusalAfterAnAttemptThatMayHaveRunSaysSo(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		p := startPayments(t, shopKind{checksCart: true}, Settings{OnLapse: "retry"})
		p.fail("a", diesAfter)
		p.send(0, buying("/charges", "a", ann1...)).wants(504)
		p.send(0, buying("/charges", "a", ann1...)).wants(400).first().wantsHeader("Onced-May-Have-Run", "true")
		p.send(0, buying("/charges", "a", ann1...)).wants(400).replay().wantsHeader("Onced-May-Have-Run", "true")
		p.send(0, post("/charges", "b", `{"order":"b","card":"declined"}`, ann1...)).wants(402).wantsHeader("Onced-May-Have-Run")
	})
}

var nearMisses = []string{"/charges/", "//charges", "/Charges", "/%63harges", "/charges;jsessionid=1", "/charges.json", "/a/../charges"}

func TestANearMissGetsTheRouteWithAPreset(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		p := startPayments(t, shopKind{ledger: "marked"}, Settings{Cancel: new(true)}, settledPayment)
		for i, path := range nearMisses {
			order := fmt.Sprint("order", i)
			p.send(1, buying(path, order, ann1...).withKey("")).wants(400)
			p.send(1, buying(path, order, ann1...)).wants(201).first()
			p.send(1, buying("/charges", order, ann2...)).wants(201).replay()
			p.send(1, buying("/charges", order, ann2...).withKey("tab"+order)).wantsProblem(409, "same-request")
			p.send(1, post("/.well-known/onced/cancel", order+uuid, `{"path":"`+path+`"}`, ann2...)).wantsProblem(409, "completed")

			p.send(0, buying(path, "before"+order, ann1...)).wants(201).first() // without the preset
			p.send(0, post("/.well-known/onced/cancel", "unused", `{"path":"`+path+`"}`, ann1...)).wantsProblem(400, "bad-request")
			p.send(1, buying(path, "before"+order, ann1...)).wants(201).replay()

			for _, method := range []string{"POST", "GET"} {
				check := buying(strings.Replace(path, "harges", "harges/outcome", 1), "stranger")
				check.method = method
				p.send(1, check).wantsProblem(404, "not-found")
			}
		}
		put := buying("/charges", "put", ann1...)
		put.method = http.MethodPut
		p.send(1, put).wants(201).first()
		p.send(1, put).wants(201).replay()
	})
}

func TestABlockedKeyIsCheckedAfterItsRouteHasChanged(t *testing.T) {
	router := identity.NewRouter("", []Route{{Path: "/charges{slash:/?}", Settle: "/outcome"}}, defaults)
	routes := newRoutes(router)
	g := &Gateway{routes: routes, router: router, fallback: routes[1]}
	for _, from := range []string{"/charges", "default"} {
		if g.routeThatRan(&fsm.Origin{Route: from, Method: "POST", Path: "/charges"}) != routes[0] {
			t.Errorf("a request of the route %s is not checked", from)
		}
	}
	if g.routeThatRan(&fsm.Origin{Route: "/charges", Method: "POST", Path: "/charges.json"}) != routes[0] {
		t.Error("a near miss is not checked once its route has lost the preset")
	}
	if rt := g.routeThatRan(&fsm.Origin{Route: "/payouts", Method: "POST", Path: "/payouts"}); rt != nil {
		t.Errorf("a request whose route is gone gets %s", rt.Path)
	}
}

func TestARetryLendsTheHeadersThatItsRequestDidNotStore(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		p := startPayments(t, shopKind{ledger: "marked", tenants: true},
			Settings{Settle: "/not-yet"}, Settings{Settle: "/charges/outcome", SettleRepeat: []string{"X-Tenant"}})
		p.gateways[0].settleTime, p.gateways[1].settleTime = 0, 0
		p.shop.with(func() { p.shop.faults["a"] = diesAfter })
		p.send(0, buying("/charges", "a", "X-Tenant", "7", ann1[0], ann1[1])).wantsProblem(504, "outcome-unknown")
		p.send(1, buying("/charges", "a", "X-Tenant", "8", ann1[0], ann1[1], "Prefer", "wait=1")).wantsProblem(409, "outcome-unknown")
		p.send(1, buying("/charges", "a", "X-Tenant", "7", ann1[0], ann1[1], "Prefer", "wait=30")).wants(201).replay()
		p.wantsCharges("a", 1, 1)
	})
}

func TestAPaymentOnTheDefaultRouteIsReported(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		p := startPaymentsAt(t, shopKind{ledger: "marked"}, "/api/charges", settledPayment)
		p.send(0, buying("/payouts", "no ledger", ann1...).withKey(uuid)).wants(201)
		p.send(0, buying("/charges", "a", ann1...)).wants(201)
		p.send(0, buying("/charges", "b", ann1...)).wants(201)
		if n := samples(t, p.registry)["onced_gateway_unprotected_total default-route default"]; n != 2 {
			t.Errorf("%v payments are counted, want 2", n)
		}
		log := p.log.String()
		if strings.Count(log, "through the default route") != 1 || !strings.Contains(log, `for this request" route=default method=POST path=/charges`) ||
			strings.Contains(log, "path=/payouts") {
			t.Errorf("the log is %s", log)
		}
	})
}

func TestTheFirstFormWithoutAKeyIsLogged(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		p := startPayments(t, shopKind{}, payment)
		form := post("/charges", "", "order=a", append(ann1, "Content-Type", "application/x-www-form-urlencoded", "Accept", "text/html", "Sec-Fetch-Mode", "navigate")...)
		form.header.Del("Idempotency-Key")
		p.send(0, form).wants(400)
		eventually.True(t, "the hint", func() bool { return strings.Contains(p.log.String(), "name that in key-field") })
	})
}

func TestFailuresOfTheServiceNameTheService(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		if text := newRoute(Route{}, defaults).problemOfProbe(finding{outcome: "pending"}); !strings.Contains(text, "service's log") {
			t.Errorf("after pending, the problem is %s", text)
		}
		p := startPayments(t, shopKind{}, settledPayment)
		p.shop.stop()
		got := p.send(0, buying("/charges", "a", ann1...))
		got.wantsProblem(503, "unavailable")
		if !strings.Contains(string(got.body), `"title":"The caller could not be identified"`) {
			t.Errorf("without caller-url, the response is %s", got.body)
		}
	})
}
