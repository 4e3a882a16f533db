package gateway

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/rules"
)

// This file runs one scenario of property_test.go. It has three phases: both gateways have the first
// configuration, one has the second, and both have it. Each order begins in some phase, and takes a
// step or two in every later one. Its customer follows "What clients must do".

// order is a purchase, and its customer.
type order struct {
	name, path, card string
	key, firstKey    string
	fault            fault
	logins           int // how often the token was renewed
	ended            bool
	restored         bool     // the cluster has lost its records
	routes           []*route // the route of each request with firstKey
	chargedAt        int      // index in routes of the request that was charged first, plus 1
	cancelled        bool
	harms            []harm
}

// firstRoute returns the route of the request that was charged first.
func (o *order) firstRoute() *route { return o.routes[max(o.chargedAt-1, 0)] }

func (o *order) met(is func(*route) bool) bool { return slices.ContainsFunc(o.routes, is) }

func (o *order) changedScope() bool {
	return o.met(func(rt *route) bool {
		spelledAnew := rt.Scope.Has("path") && o.path != "/charges" && (rt.HasPreset() != o.routes[0].HasPreset() || rt.Path != o.routes[0].Path)
		return rt.Namespace != o.routes[0].Namespace || spelledAnew
	})
}

func (o *order) renewedInTokenScope() bool {
	return o.logins > 0 && o.met(func(rt *route) bool { return !rt.Scope.Stable() })
}

// wentBack reports whether a request went to a gateway with the first scope after one had the second.
func (o *order) wentBack() bool {
	changed := slices.IndexFunc(o.routes, func(rt *route) bool { return rt.Namespace != o.routes[0].Namespace })
	return changed >= 0 && slices.ContainsFunc(o.routes[changed:], func(rt *route) bool { return rt.Namespace == o.routes[0].Namespace })
}

// watched is a node that notes where it has been asked for each key.
type watched struct {
	*cluster.Node
	places sync.Map // has each fsm.Key
}

func (w *watched) Begin(ctx context.Context, c *fsm.Command, wait time.Duration) (*fsm.Outcome, error) {
	o, err := w.Node.Begin(ctx, c, wait)
	w.places.Store(c.Place(o), nil)
	return o, err
}

func (w *watched) placesOf(key string) (all []fsm.Key) {
	for place := range w.places.Range {
		if place.(fsm.Key).Key == key {
			all = append(all, place.(fsm.Key))
		}
	}
	return all
}

// trial is a scenario that runs.
type trial struct {
	*scenario
	*rig       // has one gateway for each configuration
	shop       *webshop
	node       *watched
	registries []*prometheus.Registry
	story      []string
}

func (s *scenario) run(t *testing.T, node *cluster.Node) {
	r := &trial{scenario: s, shop: startShop(s.kind), node: &watched{Node: node}, rig: &rig{t: t, client: &http.Client{
		Transport: new(http.Transport), CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}}
	defer r.shop.stop()
	defer r.client.CloseIdleConnections()
	defer r.startGateway(s.configs[0])()
	defer r.startGateway(s.configs[1])()

	r.shop.with(func() { r.shop.providerDown = s.oneIn(2) })
	var orders []*order
	for phase := range 3 {
		for range 4 - phase {
			orders = append(orders, r.newOrder(len(orders)))
		}
		for range 1 + phase%2 {
			for _, o := range orders {
				r.step(o, []int{0, s.IntN(2), 1}[phase])
			}
		}
	}
	r.shop.with(func() { r.shop.providerDown = false })
	defer r.startGateway(s.configs[1])() // a new one asks about all blocked keys at once
	r.sweep(2)
	for _, o := range orders {
		r.judge(o)
	}
	r.tryStrangers()
	r.tryDoubleClick()
	r.tryStrictLogin()
}

func (r *trial) startGateway(c drawnConfig) (stop func()) {
	registry := prometheus.NewRegistry()
	g, err := New(Config{
		Cluster: r.node, Upstreams: []*url.URL{r.shop.url}, Service: fmt.Sprint("shop", r.seed), Routes: []Route{c.route}, Default: c.defaults,
		Log: slog.New(slog.DiscardHandler), Metrics: registry,
	})
	if err != nil {
		panic(err)
	}
	g.settleTime, g.callers.Timeout = 50*time.Millisecond, patience
	server := httptest.NewServer(g)
	r.gateways, r.servers, r.registries = append(r.gateways, g), append(r.servers, server), append(r.registries, registry)
	return func() { server.Close(); g.Close() }
}

func (r *trial) newOrder(n int) *order {
	o := &order{name: fmt.Sprint("order", n), path: "/charges", card: pick(r.Rand, "visa", "visa", "visa", "declined")}
	o.key = o.name + pick(r.Rand, "", "-6f1c2a9e-77b0-4c3d-9a55", "-6f1c2a9e-77b0-4c3d-9a55", "-6f1c2a9e-77b0-4c3d-9a55")
	if r.oneIn(3) {
		o.path = pick(r.Rand, "/charges/", "//charges", "/Charges", "/%63harges", "/charges.json", "/charges;jsessionid=1", "/payouts")
	} else if r.configs[0].defaults.Settles() && r.oneIn(2) {
		o.path = "/payouts"
	}
	o.firstKey, o.fault = o.key, pick(r.Rand, "", "", failsBefore, failsAfter, diesAfter, providerFails)
	r.shop.with(func() { r.shop.faults[o.name] = o.fault })
	return o
}

// request returns the request of an order with some key. It is in all places where a route may look for it.
func (r *trial) request(o *order, key string) call {
	card := o.card
	if key != o.firstKey {
		card = "visa"
	}
	c := post(o.path+"?lang=en", key, fmt.Sprintf(`{"order": %q, "card": %q, "key": %q}`, o.name, card, key), slices.Concat(shopToken(r.token, o.name, o.logins),
		[]string{"Content-Type", "application/json", "Host", "shop.example", "X-Key", key, "X-Tenant", "7", "X-Account", "eu", "Prefer", "wait=0"})...)
	if r.csrf {
		c.header.Set("X-Csrf-Token", "1")
	}
	return c
}

// do sends c for an order, and notes the route that its payment has at that gateway.
func (r *trial) do(o *order, gateway int, what string, c call) *reply {
	target, _ := url.ParseRequestURI(o.path)
	first := c.header.Get("Idempotency-Key") == o.firstKey
	if first {
		o.routes = append(o.routes, r.gateways[gateway].routeOf(r.gateways[gateway].router.Match(&http.Request{Method: http.MethodPost, URL: target}).Route))
	}
	a := r.send(gateway, c)
	charges, _ := r.shop.count(o.name)
	if first && charges > 0 && o.chargedAt == 0 {
		o.chargedAt = len(o.routes)
	}
	r.story = append(r.story, fmt.Sprintf("%s: %s %s at gateway %d, login %d: %d %.60s (%d charges)", o.name, what, c.header.Get("Idempotency-Key"), gateway, o.logins, a.status, a.body, charges))
	return a
}

func (r *trial) step(o *order, gateway int) {
	if o.ended {
		return
	}
	if len(o.routes) > 0 && r.oneIn(3) { // the login ends. Some clients notice that only by the next response
		ended := shopToken(r.token, o.name, o.logins)[1]
		r.shop.with(func() { r.shop.ended[ended] = true })
		if r.oneIn(2) {
			r.pay(o, gateway)
		}
		o.logins++
	}
	switch {
	case o.ended:
	case o.cancelled: // the request was still on its way
		before, _ := r.shop.count(o.name)
		r.do(o, gateway, "late", r.request(o, o.firstKey))
		if after, _ := r.shop.count(o.name); after > before {
			o.harms, o.ended = append(o.harms, chargedLate), true
		}
	case o.key == o.firstKey && !o.restored && o.path != "/payouts" && r.oneIn(4):
		r.cancel(o, gateway)
	case o.chargedAt > 0 && o.fault == "" && r.oneIn(3):
		for _, place := range r.node.placesOf(o.key) { // as after a restore from an older backup
			read, _ := r.node.Propose(r.t.Context(), &fsm.Command{Kind: fsm.Kind_READ, Namespace: place.Namespace, Key: place.Key})
			_, _ = r.node.Propose(r.t.Context(), &fsm.Command{Kind: fsm.Kind_FORGET, Namespace: place.Namespace, Key: place.Key, Fence: read.GetRecord().GetFence()})
		}
		o.restored, r.story = true, append(r.story, o.name+": restore")
		fallthrough
	default:
		r.pay(o, gateway)
	}
}

func (r *trial) pay(o *order, gateway int) {
	if o.cancelled {
		return
	}
	a := r.do(o, gateway, "pay", r.request(o, o.key))
	recorded := a.header.Get(rules.TTLHeader) != ""
	if a.status == http.StatusFound && recorded && o.key == o.firstKey && o.routes[len(o.routes)-1].CallerURL != "" && !o.changedScope() {
		r.fail(o.name, "the redirect to the login is recorded as its response")
	}
	declined := recorded && a.status/100 == 4 && a.status != http.StatusConflict && a.header.Get(rules.MayHaveRunHeader) == ""
	switch {
	case a.status == http.StatusGatewayTimeout && r.oneIn(3): // the customer gives up
		o.ended = true
	case len(o.routes) == 1 || r.oneIn(2): // the response is lost
	case declined && o.key == o.firstKey:
		o.key += "-again"
		r.do(o, gateway, "pay", r.request(o, o.key))
		o.ended = true
	case recorded:
		o.ended = true
	}
}

// cancel sends what the docs name: the headers of the request, and its method and path.
func (r *trial) cancel(o *order, gateway int) {
	c := r.request(o, o.key)
	c.path, c.body = rules.CancelPath, fmt.Sprintf(`{"method":"POST","path":%q,"key":%q}`, pick(r.Rand, o.path, o.path, "/charges"), o.key)
	if r.oneIn(2) {
		c.header.Del("X-Account") // it is optional
	}
	o.cancelled = r.do(o, gateway, "cancel", c).status == http.StatusOK
	if charges, _ := r.shop.count(o.name); o.cancelled && charges > 0 {
		o.harms, o.ended = append(o.harms, falselyCancelled), true
	}
}

func (r *trial) judge(o *order) {
	charges, bookings := r.shop.count(o.name)
	if charges > 1 {
		o.harms = append(o.harms, chargedTwice)
	}
	if r.kind.ledger != "" && o.path != "/payouts" && charges != bookings {
		o.harms = append(o.harms, notBooked)
	}
	for _, h := range o.harms {
		excused := o.met(func(rt *route) bool { return !rt.IsPayment() }) && r.warned(o)
		for _, e := range exceptions {
			excused = excused || e.applies(r.scenario, o, h)
		}
		if !excused {
			r.fail(o.name, fmt.Sprintf("%s (%s, %s)", h, o.path, o.fault))
		}
	}
}

// warned reports whether the check has warned, or a metric about something that happened to o.
func (r *trial) warned(o *order) bool {
	return len(r.configs[0].warnings)+len(r.configs[1].warnings) > 0 ||
		o.logins > 0 && r.counted("no-subject") || o.path != "/charges" && o.path != "/payouts" && r.counted("near-miss")
}

func (r *trial) counted(reason string) bool {
	for _, registry := range r.registries {
		for name, n := range samples(r.t.(*testing.T), registry) {
			if strings.HasPrefix(name, "onced_gateway_unprotected_total "+reason) && n > 0 {
				return true
			}
		}
	}
	return false
}

// tryStrangers sends a client to the path of outcome checks, and equal requests to two tenants whose
// proxy names them only in X-Forwarded-Host.
func (r *trial) tryStrangers() {
	rt := r.configs[1].resolved
	o := &order{name: "stranger", path: pick(r.Rand, "/charges/outcome", "/Charges/outcome/"), card: "visa", firstKey: "k"}
	if a := r.do(o, 1, "ask", r.request(o, "k")); rt.Settles() && a.header.Get("Onced-Fence") != "" {
		r.fail(o.name, "a client has reached the outcome check")
	}
	o.path = "/charges"
	for _, tenant := range []string{"one.example", "two.example"} {
		c := r.request(o, "k2")
		c.header.Set("X-Forwarded-Host", tenant)
		if a := r.do(o, 1, tenant, c); rt.Scope.Has("host") && a.header.Get(rules.ReplayedHeader) != "" && !r.counted("other-host") {
			r.fail(o.name, "a tenant has got the response of another")
		}
	}
}

// tryDoubleClick sends one purchase under two keys. The first is declined while the second waits.
func (r *trial) tryDoubleClick() {
	if rt := r.configs[1].resolved; rt.SameThen != "refuse" || rt.Wait == 0 {
		return
	}
	o := &order{name: "clicker", path: "/charges", card: "slow", firstKey: "click1"}
	first, second := r.request(o, "click1"), r.request(o, "click2")
	second.header.Set("Prefer", "wait=30")
	replies := make(chan *reply, 2)
	go func() { replies <- r.send(1, first) }()
	select {
	case <-r.shop.come:
	case a := <-replies:
		r.fail(o.name, fmt.Sprintf("the first click got %d %s before it reached the shop", a.status, a.body))
		return
	}
	go func() { replies <- r.send(1, second) }()
	eventually(r.t, "the second click", func() bool { return len(r.node.placesOf("click2")) > 0 })
	close(r.shop.gate)
	if a, b := <-replies, <-replies; max(a.status, b.status) != http.StatusPaymentRequired || min(a.status, b.status) >= http.StatusBadRequest {
		r.fail(o.name, fmt.Sprintf("a declined click and a second one got %d and %d", a.status, b.status))
	}
}

func (r *trial) fail(order, what string) {
	story := slices.DeleteFunc(slices.Clone(r.story), func(line string) bool { return !strings.HasPrefix(line, order+":") })
	r.t.Errorf("%s: %s\nagain: go test ./gateway -run LosesMoney -seed %d -seeds 1\nservice %+v, %s tokens\ngateway 0 %v\ngateway 1 %v\n%s",
		order, what, r.seed, r.kind, r.token, r.configs[0], r.configs[1], strings.Join(story, "\n"))
}
