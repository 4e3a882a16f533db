package gateway

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/configcheck"
	"github.com/onced/onced/internal/tests/inprocess"
	"github.com/onced/onced/internal/tests/markdown"
	"github.com/onced/onced/internal/tests/virtual"
)

// This test draws a service and two configurations, and changes from one to the other while customers
// buy (property_run_test.go). Half of the scenarios have the guide's file. If the configuration is
// accepted, then on a payment route:
//
//   - no order is charged twice,
//   - none is charged although its key was cancelled,
//   - and with the ledger, every charge is booked once.
//
// On other routes the same holds, or the check or a metric has warned. exceptions lists what the docs
// exclude. Three more properties keep a gateway from passing by refusing or replaying too much:
//
//   - nobody gets the response to another order, if the key scope tells the customers apart,
//   - a retry of a finished request gets its response,
//   - and with the guide's file, a customer who follows the client rules ends up with one order.

var (
	firstSeed = flag.Uint64("seed", 1, "the first seed of TestNoAcceptedConfigurationLosesMoney")
	seeds     = flag.Uint64("seeds", 0, "how many seeds it tries. Default: 60, and 120 in CI")
)

func TestNoAcceptedConfigurationLosesMoney(t *testing.T) {
	t.Parallel()
	count := *seeds
	switch {
	case count > 0:
	case os.Getenv("CI") == "true" && !testing.Short():
		count = 120
	default:
		count = 60
	}
	const perNode = 60 // seeds; virtual.Test limits how long one node may run
	for from, end := *firstSeed, *firstSeed+count; from < end && !t.Failed(); from += perNode {
		virtual.Test(t, func(t *testing.T) { runSeeds(t, from, min(from+perNode, end)) })
	}
}

// runSeeds runs the scenarios from one seed to the one before end, four at a time, on one node.
func runSeeds(t *testing.T, from, end uint64) {
	node := inprocess.Start(t, inprocess.Configs(t, 1))[0]
	const atOnce = 4
	var workers sync.WaitGroup
	for worker := range uint64(atOnce) {
		workers.Go(func() {
			for seed := from + worker; seed < end && !t.Failed(); seed += atOnce {
				drawScenario(seed).run(t, node)
			}
		})
	}
	workers.Wait()
}

// values has the values that are drawn for each setting, besides leaving it out. A setting without
// values decides nothing about what runs, or is among the exceptions whenever it changes.
var values = map[string][]any{
	"Preset": {config.PresetPayment}, "Key": {config.KeyRequired, config.KeyOptional}, "KeyHeader": {"X-Key"}, "OnLapse": {"block", "retry"},
	"TTL": {time.Hour}, "Lease": {time.Minute}, "Timeout": {30 * time.Second}, "MaxRequest": {int64(4096)}, "MaxResponse": {int64(4), int64(4096)},
	"KeepHeaders": {[]string{"X-Charge"}}, "Ignore": {[]string{"sent_at"}}, "Canonical": {new(true), new(false)},
	"Namespace": {
		"authorization", "cookie:session", "caller", "caller,host", "caller,path", "authorization,path", "caller,query", "header:X-Tenant",
		"caller,header:X-Tenant", "caller,optional-header:X-Account", "shared",
	},
	"NotRecorded": {[]int{404}, config.StatusClass(4), []int{408}, []int{500}, config.StatusClass(3)}, "Recorded": {[]int{429}, config.StatusClass(4)}, "Unknown": {[]int{500, 502, 504}},
	"CORSOrigins": {[]string{"*"}}, "Settle": {"/charges/outcome", config.SettleOff}, "Wait": {5 * time.Second}, "Errors": {"problem"},
	"Same": {[]string{"order"}}, "SameWithin": {time.Minute}, "SameThen": {"warn", "refuse"}, "Cancel": {new(true), new(false)},
	"CallerURL": {"/me"}, "CallerID": {[]string{"id"}}, "CallerHeaders": {[]string{"Authorization", "Cookie"}}, "RenewedToken": {"refuse", "run"},
	"SettleRepeat": {[]string{"X-Tenant"}, []string{"Host"}}, "KeyField": {"key"}, "SettleHeader": nil, "SettleHeaderFile": nil,
}

// usual are the settings that most shops have, and so most scenarios.
var usual = []string{"Preset", "Settle", "CallerURL", "Cancel", "Namespace", "Same", "NotRecorded"}

func TestThePropertyTestKnowsEverySetting(t *testing.T) {
	for field := range reflect.TypeFor[Settings]().Fields() {
		if _, known := values[field.Name]; !known {
			t.Errorf("add values for %s", field.Name)
		}
	}
}

// drawnConfig is the configuration of a gateway with one route.
type drawnConfig struct {
	route    Route
	defaults Settings
	warnings configcheck.Errors // of onced config check
	resolved *route
}

type scenario struct {
	*rand.Rand
	seed    uint64
	kind    shopKind
	token   string // see shopToken
	csrf    bool   // requests have a header that looks like a second credential
	configs [2]drawnConfig
	byGuide bool // both configurations are the guide's
}

// guideSettings are those of the route in examples/ledger/README.md, after its last step.
var guideSettings = Settings{Preset: config.PresetPayment, CallerURL: "/me", CallerID: []string{"id"}, Settle: "/charges/outcome", Same: []string{"order", "amount"}}

func pick[T any](r *rand.Rand, from ...T) T { return from[r.IntN(len(from))] }

// oneIn returns true once in n times.
func (s *scenario) oneIn(n int) bool { return s.IntN(n) == 0 }

func drawScenario(seed uint64) *scenario {
	s := &scenario{Rand: rand.New(rand.NewPCG(seed, 0)), seed: seed}
	s.kind = shopKind{ledger: "marked", oldMark: s.oneIn(4), loginRedirect: s.oneIn(2), checksCart: s.oneIn(2), redirectsBuyers: s.oneIn(2), ordersPerUser: true}
	s.token, s.csrf = pick(s.Rand, "JWT", "JWT", "JWT without sub", "opaque", "session", "app"), s.oneIn(3)
	if seed%2 == 1 {
		s.drawConfigs()
		return s
	}
	guide := drawnConfig{route: Route{Path: "/charges", Settings: guideSettings}}
	s.configs, s.byGuide = [2]drawnConfig{guide, guide}, seed%10 != 0
	if !s.byGuide { // the shop had no caller-url before
		s.configs[0].route.CallerURL, s.configs[0].route.CallerID = "", nil
		s.token = []string{"JWT", "app", "opaque", "app"}[seed/10%4] // in turn, so that few seeds have each
	}
	if !s.check(&s.configs[0]) || !s.check(&s.configs[1]) {
		panic(fmt.Sprint("the guide's file is refused: ", s.configs[0].warnings, s.configs[1].warnings))
	}
	return s
}

// drawConfigs draws a ledger, and two accepted configurations that differ in up to two settings and the path.
func (s *scenario) drawConfigs() {
	s.kind.ledger = pick(s.Rand, "", "unmarked", "marked", "marked")
	var all []string
	for field := range reflect.TypeFor[Settings]().Fields() {
		all = append(all, field.Name)
	}
	for accepted := false; !accepted; {
		first := drawnConfig{route: Route{Path: "/charges"}}
		for _, name := range all {
			if slices.Contains(usual, name) && s.IntN(5) < 3 || s.oneIn(8) {
				s.draw(&first.route.Settings, name)
			}
		}
		if s.oneIn(10) {
			first.defaults.Settle = "/charges/outcome"
		} else if s.oneIn(8) {
			s.draw(&first.defaults, pick(s.Rand, "OnLapse", "NotRecorded", "Canonical"))
		}
		second := first
		for range s.IntN(3) {
			if name := pick(s.Rand, pick(s.Rand, all, usual, usual[:3])...); reflect.ValueOf(second.route.Settings).FieldByName(name).IsZero() {
				s.draw(&second.route.Settings, name)
			} else {
				reflect.ValueOf(&second.route.Settings).Elem().FieldByName(name).SetZero()
			}
		}
		if s.oneIn(3) {
			second.route.Path = "/charges{slash:/?}"
		}
		s.configs = [2]drawnConfig{first, second}
		accepted = s.check(&s.configs[0]) && s.check(&s.configs[1])
	}
	s.kind.tenants = s.both(func(rt *route) bool { return strings.Contains(rt.Namespace, "X-Tenant") })
	// With on-lapse: retry, the user has promised that the service finds what an earlier attempt did.
	s.kind.checksCart = s.kind.checksCart || !s.both(func(rt *route) bool { return rt.OnLapse == "block" }) || s.configs[0].defaults.OnLapse == "retry"
}

func (s *scenario) draw(to *Settings, name string) {
	if len(values[name]) > 0 {
		reflect.ValueOf(to).Elem().FieldByName(name).Set(reflect.ValueOf(pick(s.Rand, values[name]...)))
	}
}

// check reports whether a gateway starts with c, and whether c fits the service at all.
func (s *scenario) check(c *drawnConfig) bool {
	c.defaults.Namespace = config.AuthorizationNamespace
	defaults := c.defaults.WithDefaults(Defaults.Default)
	c.warnings = slices.Concat(defaults.Validate(), defaults.ValidateShared([]Route{c.route}), c.route.Validate(defaults))
	if slices.ContainsFunc(c.warnings, func(m *configcheck.Error) bool { return !m.Tolerated }) {
		return false
	}
	c.resolved = newRoute(c.route, defaults)
	wrongCredential := map[bool]string{true: "authorization", false: "cookie"}[s.token == "session"]
	return !c.resolved.Scope.Has(wrongCredential) && (s.kind.ledger != "" || !c.resolved.Settles() && !defaults.Settles())
}

func (s *scenario) both(holds func(*route) bool) bool {
	return holds(s.configs[0].resolved) && holds(s.configs[1].resolved)
}

// A harm is what the property forbids.
type harm string

const (
	chargedTwice     harm = "it is charged twice"
	falselyCancelled harm = "its cancellation succeeded after the charge"
	chargedLate      harm = "it is charged after its cancellation"
	notBooked        harm = "its charge is not booked once"
)

// exceptions are the cases that the docs exclude from the promise. Each quotes them.
var exceptions = []struct {
	sentence string
	applies  func(*scenario, *order, harm) bool
}{
	{"Even on a payment route, a retry across a change of the scope can run again if its key has fewer than 20 characters.", func(s *scenario, o *order, h harm) bool {
		return h != notBooked && len(o.firstKey) < 20 && o.firstRoute().IsPayment() && o.changedScope() && !s.followsKey(o)
	}},
	{"With `renewed-token: run`, a retry in another scope can run again.", func(s *scenario, o *order, h harm) bool {
		return h != notBooked && o.met(func(rt *route) bool { return rt.RenewedToken == "run" }) && (o.changedScope() || o.renewedInTokenScope())
	}},
	{"Without `preset: payment`, a retry that gets another scope runs again.", func(s *scenario, o *order, h harm) bool {
		return h != notBooked && !o.firstRoute().IsPayment() && o.changedScope() && !s.followsKey(o)
	}},
	{"If the key scope changes between a cancellation and its delayed request, the request can still run.", func(_ *scenario, o *order, h harm) bool {
		return h == chargedLate && (o.changedScope() || o.renewedInTokenScope())
	}},
	{"After a restore, retries are safe only under [three conditions](../runbook.md#gateways-after-a-restore).", func(s *scenario, o *order, _ harm) bool {
		return o.restored && (s.kind.ledger != "marked" || o.path == "/payouts" || o.changedScope() || o.met(func(rt *route) bool { return !rt.Settles() || !rt.Scope.Stable() }))
	}},
	{"But if `preset`, `canonical` or `ignore` has changed, the fingerprint may no longer match the ledger's row, and the gateway then records the error.", func(s *scenario, o *order, h harm) bool {
		first := o.firstRoute()
		return h == chargedTwice && o.restored && s.kind.checksCart && o.met(func(rt *route) bool {
			return rt.Preset != first.Preset || *rt.Canonical != *first.Canonical || !slices.Equal(rt.Ignore, first.Ignore)
		})
	}},
	{"Put a status into `not-recorded` only if it proves that nothing was done.", func(s *scenario, o *order, _ harm) bool {
		return o.met(func(rt *route) bool {
			return (s.kind.redirectsBuyers || o.fault == confirms) && slices.Contains(rt.NotRecorded, 303) && !rt.IsPayment() || o.gets500AfterCharge() && slices.Contains(rt.NotRecorded, 500) && !rt.IsPayment() || o.fault == providerFails && !rt.Settles() && !rt.IsPayment() && s.kind.ledger == "unmarked" && slices.Equal(rt.NotRecorded, []int{408})
		})
	}},
	{"The gateway can finish an interrupted payment only if the route had `settle` when the payment began, and still has it.", func(s *scenario, o *order, h harm) bool {
		return h == notBooked && (o.met(func(rt *route) bool { return !rt.Settles() }) || !s.configs[1].resolved.Settles())
	}},
	{"If the service does not mark its responses, a 500 after a charge is recorded unless `unknown` lists it.", func(s *scenario, o *order, h harm) bool {
		return h == notBooked && s.kind.ledger == "unmarked" && o.gets500AfterCharge() && len(o.firstRoute().Unknown) == 0
	}},
	{"An error that follows a charge is verified only on a route with `settle` and a ledger that marks its responses.", func(s *scenario, o *order, _ harm) bool {
		refused := o.fault == rejectsAfter || o.fault == expiresAfter || o.fault == forbidsAfter
		return refused && (s.kind.ledger != "marked" || o.path == "/payouts" || o.met(func(rt *route) bool { return !rt.Settles() }))
	}},
	{"Unless keys are scoped by `caller-url`, never respond with 401 or 403 after you have called the ledger.", func(_ *scenario, o *order, _ harm) bool {
		return (o.fault == expiresAfter || o.fault == forbidsAfter) && !o.firstRoute().Scope.Has(config.CallerNamespace)
	}},
	{"If you add a header to `settle-repeat`, keys that are already blocked may lack its value, so their outcome checks stop.", func(s *scenario, o *order, h harm) bool {
		return h == notBooked && slices.ContainsFunc(s.configs[1].resolved.needed, func(name string) bool { return !slices.Contains(o.firstRoute().repeated, name) })
	}},
}

// followsKey reports whether the gateway promises to find the key of o after its scope has changed:
// caller-url was added, and the token is in Authorization, and is the same or a JWT. A gateway
// that still has the first configuration finds it only by a JWT.
func (s *scenario) followsKey(o *order) bool {
	first := o.firstRoute()
	sameToken := o.logins == 0 || s.token == "JWT" && first.RenewedToken != "run"
	byJWT := s.token == "JWT" && !o.met(func(rt *route) bool { return rt.RenewedToken == "run" })
	return sameToken && s.token != "session" && !first.Scope.Has(config.CallerNamespace) && !o.met(func(rt *route) bool {
		return rt.Namespace != first.Namespace && strings.Replace(rt.Namespace, "caller", "authorization", 1) != first.Namespace
	}) && o.routes[0].Namespace == first.Namespace && (byJWT || !o.wentBack())
}

func TestTheDocsStateEachException(t *testing.T) {
	pages := markdown.Pages(t, "../docs")
	var docs string
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		docs += strings.Join(strings.Fields(strings.ReplaceAll(string(text), "**", "")), " ")
	}
	for _, e := range exceptions {
		if !strings.Contains(docs, e.sentence) {
			t.Errorf("no page says: %s", e.sentence)
		}
	}
}

func (c drawnConfig) String() string {
	describe := func(s Settings) (text string) {
		for field, v := range reflect.ValueOf(s).Fields() {
			if value := fmt.Sprint(reflect.Indirect(v)); !v.IsZero() {
				text += fmt.Sprintf(" %s=%.40s", field.Name, value)
			}
		}
		return text
	}
	return fmt.Sprintf("%s:%s; gateway:%s", c.route.Path, describe(c.route.Settings), describe(c.defaults))
}
