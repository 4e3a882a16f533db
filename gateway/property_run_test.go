package gateway

import (
	"cmp"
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
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// This file runs one scenario of property_test.go. It has three phases: both gateways have the first
// configuration, one has the second, and both have it. Each order begins in some phase, and takes a
// step or two in every later one. Its customer follows the client rules of docs/retries.md. Now and then
// a gateway is restarted, and knows nothing of earlier requests.

// order is a purchase in one tab of its customer's browser.
type order struct {
	customer, name, path, card string
	key, firstKey              string
	fault                      fault
	tab                        int  // each has its own logins
	hasTwin                    bool // another customer has the same key and body
	shared                     bool // it has a twin or a second tab
	logins                     int  // how often the token was renewed
	loggedOut                  bool // the token has just ended
	ended, gaveUp              bool
	restored                   bool         // the cluster has lost its records
	routes                     []*route     // the route of each request with firstKey
	chargedAt                  int          // index in routes of the request that was charged first, plus 1
	finished                   [2]*finished // by configuration
	cancelled                  bool
	harms                      []harm
}

// finished is a request with firstKey whose response was recorded.
type finished struct {
	*reply
	logins int
}

// id is the order's name at the shop.
func (o *order) id() string { return o.customer + "/" + o.name }

func (o *order) gets500AfterCharge() bool { return o.fault == failsAfter || o.fault == errorPage500 }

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
	stops      [2]func() // of the gateways
	story      []string
}

func (s *scenario) run(t *testing.T, node *cluster.Node) {
	r := &trial{scenario: s, shop: startShop(t, s.kind), node: &watched{Node: node}, rig: &rig{t: t, client: newClient(t)}}
	defer r.shop.stop()
	defer r.client.CloseIdleConnections()
	r.gateways, r.servers = make([]*Gateway, 2), make([]*httptest.Server, 2)
	r.restart(0)
	r.restart(1)
	defer func() { r.stops[0](); r.stops[1]() }()

	r.shop.with(func() { r.shop.providerDown = s.oneIn(2) })
	var orders []*order
	for phase := range 3 {
		for range 4 - phase {
			orders = append(orders, r.newOrder(orders))
		}
		for range 1 + phase%2 {
			for _, o := range orders {
				gateway := []int{0, s.IntN(2), 1}[phase]
				if s.oneIn(10) {
					r.restart(gateway)
				}
				r.step(o, gateway)
			}
		}
	}
	r.shop.with(func() { r.shop.providerDown = false })
	r.restart(1) // a new gateway checks all blocked keys at once
	r.sweep(1)
	for _, o := range orders {
		r.judge(o)
	}
	for _, o := range orders {
		r.payToTheEnd(o)
	}
	r.tryKeyAgain(pick(s.Rand, orders...))
	r.tryTwins()
	r.tryStrangers()
	r.tryDoubleClick()
	r.tryStrictLogin()
}

// restart replaces gateway i by a new one with the same configuration.
func (r *trial) restart(i int) {
	if r.stops[i] != nil {
		r.stops[i]()
	}
	c, registry := r.configs[i], prometheus.NewRegistry()
	g, err := New(Config{
		Cluster: r.node, Upstreams: []*url.URL{r.shop.url}, Service: fmt.Sprint("shop", r.seed), Routes: []Route{c.route}, Default: c.defaults,
		Log: slog.New(slog.DiscardHandler), Metrics: registry, Dial: virtual.DialContext,
	})
	if err != nil {
		panic(err)
	}
	g.settleTime = 50 * time.Millisecond
	server := virtual.NewServer(r.t, g)
	r.gateways[i], r.servers[i], r.registries = g, server, append(r.registries, registry)
	r.stops[i] = func() { server.Close(); g.Close() }
}

// newOrder returns the order of a new customer, who may have the key and body of an earlier one by chance.
// With the guide's file it may also be an earlier order in a second tab.
func (r *trial) newOrder(earlier []*order) *order {
	const long = "-6f1c2a9e-77b0-4c3d-9a55"
	n := len(earlier)
	o := &order{customer: fmt.Sprint("user", n), name: fmt.Sprint("order", n), path: "/charges", card: pick(r.Rand, "visa", "visa", "visa", "declined")}
	o.key = o.name + pick(r.Rand, "", long, long)
	o.fault = pick(r.Rand, "", "", "", "", failsBefore, failsBefore, diesBefore, diesBefore, failsAfter, failsAfter, diesAfter, diesAfter, providerFails, providerFails,
		wantsTerms, errorPage500, cutShort, confirms, rejectsAfter, expiresAfter, forbidsAfter)
	var like *order
	if n > 0 {
		like = pick(r.Rand, earlier...)
	}
	switch alike := like != nil && like.path == "/charges" && !like.restored; {
	case alike && r.oneIn(3):
		o.name, o.key, o.card = like.name, like.firstKey, like.card
		o.hasTwin, o.shared, like.hasTwin, like.shared = true, true, true, true
	case alike && r.byGuide && r.oneIn(2):
		o.customer, o.name, o.firstKey, o.fault, o.tab = like.customer, like.name, o.key, like.fault, n
		o.shared, like.shared = true, true
		return o
	case r.oneIn(3):
		o.path = pick(r.Rand, "/charges/", "//charges", "/Charges", "/%63harges", "/charges.json", "/charges;jsessionid=1", "/payouts")
	case r.configs[0].defaults.Settles() && r.oneIn(2):
		o.path = "/payouts"
	}
	o.firstKey = o.key
	r.shop.with(func() { r.shop.faults[o.id()] = o.fault })
	return o
}

func (r *trial) tokenOf(o *order) []string { return shopToken(r.token, o.customer, 100*o.tab+o.logins) }

// request returns the request of an order with some key. It is in all places where a route may look for it.
func (r *trial) request(o *order, key string) call {
	card := o.card
	if key != o.firstKey {
		card = "visa"
	}
	c := post(o.path+"?lang=en", key, fmt.Sprintf(`{"order": %q, "amount": 42, "card": %q, "key": %q}`, o.name, card, key), slices.Concat(r.tokenOf(o),
		[]string{"Content-Type", "application/json", "Host", "shop.example", "X-Key", key, "X-Tenant", "7", "X-Account", "eu", "Prefer", "wait=0"})...)
	if r.csrf {
		c.header.Set("X-Csrf-Token", "1")
	}
	return c
}

// do sends c for an order, and notes the route that its payment has at that gateway.
func (r *trial) do(o *order, gateway int, what string, c call) *reply {
	target, _ := url.ParseRequestURI(o.path)
	rt := r.gateways[gateway].routeOf(r.gateways[gateway].router.Match(&http.Request{Method: http.MethodPost, URL: target}).Route)
	first := c.header.Get("Idempotency-Key") == o.firstKey
	if first {
		o.routes = append(o.routes, rt)
	}
	a := r.send(gateway, c)
	if first && r.charged(o) && o.chargedAt == 0 {
		o.chargedAt = len(o.routes)
	}
	charges, _ := r.shop.count(o.id())
	r.story = append(r.story, fmt.Sprintf("%s: %s %s %s at gateway %d, login %d: %d %.60s (%d charges)", o.name, o.customer, what, c.header.Get("Idempotency-Key"), gateway, o.logins, a.status, a.body, charges))
	if whose, ok := strings.CutPrefix(a.body, "order "); ok && whose != o.id() && r.separatesCustomers(rt) {
		r.fail(o.name, o.id()+" gets the response to "+whose)
	}
	return a
}

// separatesCustomers reports whether the route's key scope has something that differs between customers.
func (r *trial) separatesCustomers(rt *route) bool {
	credential := cmp.Or(map[string]string{"session": "cookie", "app": "caller"}[r.token], "authorization")
	return strings.Contains(rt.Namespace, "caller") || strings.Contains(rt.Namespace, credential)
}

// charged reports whether a request with the order's first key has charged the card.
func (r *trial) charged(o *order) (yes bool) {
	r.shop.with(func() { yes = r.shop.hasCharged(o.id(), o.firstKey) })
	return yes
}

func (r *trial) step(o *order, gateway int) {
	if o.ended {
		return
	}
	if len(o.routes) > 0 && r.token != "app" && r.oneIn(3) { // the login ends. Some clients notice that only by the next response
		r.shop.with(func() { r.shop.ended[r.tokenOf(o)[1]] = true })
		if o.loggedOut = true; r.oneIn(2) {
			r.pay(o, gateway)
		}
		o.logins, o.loggedOut = o.logins+1, false
	}
	switch {
	case o.ended:
	case o.cancelled: // the request was still on its way
		if r.do(o, gateway, "late", r.request(o, o.firstKey)); r.charged(o) {
			o.harms, o.ended = append(o.harms, chargedLate), true
		}
	case o.key == o.firstKey && !o.restored && o.path != "/payouts" && r.oneIn(4) && (len(o.routes) > 0 || r.oneIn(2)):
		r.cancel(o, gateway)
	case o.chargedAt > 0 && o.fault == "" && !o.shared && r.oneIn(2):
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
	recorded := a.header.Get(protocol.TTLHeader) != ""
	if a.status == http.StatusFound && recorded && o.key == o.firstKey && o.routes[len(o.routes)-1].CallerURL != "" && !o.changedScope() {
		r.fail(o.name, "the redirect to the login is recorded as its response")
	}
	if o.key == o.firstKey {
		r.judgeRetry(o, gateway, a)
	}
	switch {
	case a.status == http.StatusGatewayTimeout && r.oneIn(3):
		o.ended, o.gaveUp = true, true
	case len(o.routes) == 1 || r.oneIn(2): // the response is lost
	case isRefusal(a) && r.byGuide:
		o.key += "-again"
	case isRefusal(a): // exceptions know only the routes of the first key, so the second is sent once
		r.do(o, gateway, "pay", r.request(o, o.key+"-again"))
		o.ended = true
	case recorded:
		o.ended = true
	}
}

// isRefusal reports whether a response is final, and tells the customer to order again with a new key.
func isRefusal(a *reply) bool {
	declined := a.status/100 == 4 && a.status != http.StatusConflict && a.header.Get(protocol.MayHaveRunHeader) == ""
	return a.header.Get(protocol.TTLHeader) != "" && (declined || a.header.Get("Location") == "/terms")
}

// judgeRetry checks that a is the replay of what the order has got with the same configuration and scope.
func (r *trial) judgeRetry(o *order, gateway int, a *reply) {
	if r.byGuide {
		gateway = 0
	}
	rt, was := o.routes[len(o.routes)-1], o.finished[gateway]
	switch {
	case o.restored || o.loggedOut || o.changedScope() || rt.MaxResponse < 100:
	case was == nil || was.logins != o.logins && !rt.Scope.Stable():
		if a.header.Get(protocol.TTLHeader) != "" {
			o.finished[gateway] = &finished{a, o.logins}
		}
	case a.status != was.status || a.body != was.body || a.header.Get(protocol.ReplayedHeader) == "":
		r.fail(o.name, fmt.Sprintf("the retry of %s is no replay of its %d", o.id(), was.status))
	}
}

// payToTheEnd has a customer of the guide's shop go on, now that nothing fails any more. Those who have given up
// stay away. Twins with a long key are refused, as either may be the other with a renewed token.
func (r *trial) payToTheEnd(o *order) {
	if !r.byGuide || o.gaveUp || o.path == "/payouts" || o.hasTwin && len(o.firstKey) >= 20 || r.t.Failed() {
		return
	}
	if o.cancelled {
		o.key += "-instead"
	}
	for try := 0; !o.ended && try < 5; try++ {
		c := r.request(o, o.key)
		c.header.Set("Prefer", "wait=30")
		switch a := r.do(o, 1, "pay", c); {
		case isRefusal(a):
			o.key += "-again"
		case a.header.Get(protocol.TTLHeader) != "", a.status == http.StatusConflict, a.status == http.StatusGatewayTimeout: // the last two: it has waited in vain
			o.ended = true
		}
	}
	if charges, bookings := r.shop.count(o.id()); charges != 1 || bookings != 1 {
		r.fail(o.name, fmt.Sprintf("%s ends with %d charges and %d bookings (%s)", o.id(), charges, bookings, o.fault))
	}
}

// tryTwins has two customers send one key and body, the second after the change of the configuration.
func (r *trial) tryTwins() {
	for _, key := range []string{"twin", "twin-6f1c2a9e-77b0-4c3d-9a55"} {
		for gateway, customer := range []string{"ann", "bob"} {
			o := &order{customer: customer, name: key, path: "/charges", card: "visa", firstKey: key}
			r.do(o, gateway, "pay", r.request(o, key))
		}
	}
}

// tryKeyAgain has the customer use the key of o for another order, which must not get the response to o.
func (r *trial) tryKeyAgain(o *order) {
	other := &order{customer: o.customer, name: o.name + "b", path: o.path, card: o.card, firstKey: o.firstKey, tab: o.tab, logins: o.logins}
	r.do(other, 1, "reuse", r.request(other, o.firstKey))
}

// cancel sends what the docs name: the headers of the request, and its method and path.
func (r *trial) cancel(o *order, gateway int) {
	c := r.request(o, o.key)
	c.path, c.body = protocol.CancelPath, fmt.Sprintf(`{"method":"POST","path":%q,"key":%q}`, pick(r.Rand, o.path, o.path, "/charges"), o.key)
	if r.oneIn(2) {
		c.header.Del("X-Account") // it is optional
	}
	o.cancelled = r.do(o, gateway, "cancel", c).status == http.StatusOK
	if o.cancelled && r.charged(o) {
		o.harms, o.ended = append(o.harms, falselyCancelled), true
	}
}

func (r *trial) judge(o *order) {
	charges, bookings := r.shop.count(o.id())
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
		o.path != "/charges" && o.path != "/payouts" && r.counted("near-miss")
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
	o := &order{customer: "eve", name: "stranger", path: pick(r.Rand, "/charges/outcome", "/Charges/outcome/"), card: "visa", firstKey: "k"}
	if a := r.do(o, 1, "ask", r.request(o, "k")); rt.Settles() && a.header.Get("Onced-Fence") != "" {
		r.fail(o.name, "a client has reached the outcome check")
	}
	o.path = "/charges"
	for _, tenant := range []string{"one.example", "two.example"} {
		c := r.request(o, "k2")
		c.header.Set("X-Forwarded-Host", tenant)
		if a := r.do(o, 1, tenant, c); rt.Scope.Has("host") && a.header.Get(protocol.ReplayedHeader) != "" && !r.counted("other-host") {
			r.fail(o.name, "a tenant has got the response of another")
		}
	}
}

// tryDoubleClick sends one purchase under two keys. The first is declined while the second waits.
func (r *trial) tryDoubleClick() {
	if rt := r.configs[1].resolved; rt.SameThen != "refuse" || rt.Wait == 0 {
		return
	}
	o := &order{customer: "max", name: "clicker", path: "/charges", card: "slow", firstKey: "click1"}
	first, second := r.request(o, "click1"), r.request(o, "click2")
	second.header.Set("Prefer", "wait=30")
	replies := make(chan *reply, 2)
	decline := sync.OnceFunc(func() { close(r.shop.gate) })
	defer decline() // or the shop of a failed test could not stop
	go func() { replies <- r.send(1, first) }()
	select {
	case <-r.shop.come:
	case a := <-replies:
		r.fail(o.name, fmt.Sprintf("the first click got %d %s before it reached the shop", a.status, a.body))
		return
	}
	go func() { replies <- r.send(1, second) }()
	eventually.True(r.t, "the second click", func() bool { return len(r.node.placesOf("click2")) > 0 })
	decline()
	if a, b := <-replies, <-replies; max(a.status, b.status) != http.StatusPaymentRequired || min(a.status, b.status) >= http.StatusBadRequest {
		r.fail(o.name, fmt.Sprintf("a declined click and a second one got %d and %d", a.status, b.status))
	}
}

func (r *trial) fail(order, what string) {
	story := slices.DeleteFunc(slices.Clone(r.story), func(line string) bool { return !strings.HasPrefix(line, order+":") })
	r.t.Errorf("%s: %s\nagain: go test ./gateway -run LosesMoney -seed %d -seeds 1\nservice %+v, %s tokens\ngateway 0 %v\ngateway 1 %v\n%s",
		order, what, r.seed, r.kind, r.token, r.configs[0], r.configs[1], strings.Join(story, "\n"))
}
