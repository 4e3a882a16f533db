package gateway

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/virtual"
)

const callerToken = "Bearer a"

// charge is a request that can be cancelled, and cancelling its cancellation.
func charge(path, key string, header ...string) call {
	return post(path, key, "x", append(header, "Authorization", callerToken)...)
}

func cancelling(path, key string, header ...string) call {
	c := charge(protocol.CancelPath, key, header...)
	c.body = `{"method":"POST","path":"` + path + `"}`
	return c
}

func cancellable(c *Config) { c.Default.Cancel = new(true) }

func TestACancelledRequestNeverRuns(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 2, cancellable)
		for i := range 2 {
			g.send(i, cancelling("/charges", "k")).wants(200).wantsBody(`{"state":"cancelled"}`+"\n").
				wantsHeader("Content-Type", "application/json").wantsHeader("Idempotency-Key", "k")
			c := charge("/charges", "k")
			c.body = strings.Repeat("y", i)
			g.send(1-i, c).wantsProblem(409, "cancelled").replay()
		}
		g.upstream.wantsHits(0)
	})
}

// TestACancellationNamesTheMethodInAnyCase: fetch, too, sends "post" as POST.
func TestACancellationNamesTheMethodInAnyCase(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) { cancellable(c); c.Default.Namespace = "authorization,method" })
		c := cancelling("/charges", "k")
		c.body = `{"method":"post","path":"/charges"}`
		g.send(0, c).wants(200)
		g.send(0, charge("/charges", "k")).wantsProblem(409, "cancelled")
	})
}

func TestARequestThatHasBegunCannotBeCancelled(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, cancellable)
		g.send(0, charge("/status/402", "done")).wants(402)
		if p := g.send(0, cancelling("/status/402", "done")).wantsProblem(409, "completed"); !strings.Contains(p.body, `"original_status":402`) {
			t.Errorf("the problem is %s", p.body)
		}
		g.send(0, charge("/status/402", "done")).wants(402).replay()

		g.send(0, charge("/breaks-before", "unknown")).wantsProblem(504, "outcome-unknown")
		g.send(0, cancelling("/breaks-before", "unknown")).wantsProblem(409, "outcome-unknown")

		first, waits := make(chan *reply, 1), make(chan *reply, 1)
		go func() { first <- g.send(0, charge("/held", "in-flight")) }()
		g.upstream.awaitHeld()
		if p := g.send(0, cancelling("/held", "in-flight")).wantsProblem(409, "in-progress").wantsHeader("Retry-After", "1"); !strings.Contains(p.body, "cannot be cancelled now") {
			t.Errorf("the problem is %s", p.body)
		}
		go func() { waits <- g.send(0, withWait(cancelling("/held", "in-flight"))) }()
		g.awaitWaiter()
		g.upstream.open()
		(<-first).wants(200)
		(<-waits).wantsProblem(409, "completed").wantsHeader("Preference-Applied", "wait=30")
	})
}

// TestTheServiceIsAskedAboutARequestThatIsCancelled: its response was lost.
func TestTheServiceIsAskedAboutARequestThatIsCancelled(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startLedger(t)
		g := startRig(t, 1, func(c *Config) { service.settling(c); cancellable(c) })
		g.gateways[0].settleTime = 0
		service.respondWith(says("pending"))
		for how, wants := range map[string]func(*reply){
			"lost-after":  func(r *reply) { r.wantsProblem(409, "completed") },
			"lost-before": func(r *reply) { r.wants(200) },
		} {
			g.send(0, charge("/charges?how="+how, how)).wantsProblem(504, "outcome-unknown")
			if p := g.send(0, cancelling("/charges", how)).wantsProblem(409, "outcome-unknown"); !strings.Contains(p.body, `"retryable":true`) {
				t.Errorf("the problem is %s", p.body)
			}
			service.respondWith(nil)
			wants(g.send(0, withWait(cancelling("/charges", how))))
			service.respondWith(says("pending"))
		}
		service.wantsRuns(1)
	})
}

func TestWhoCannotCancel(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		const shop = "https://shop.example"
		g := startRig(t, 1, func(c *Config) {
			c.Routes = []Route{
				{Path: "/charges", Cancel: new(true), CORSOrigins: []string{shop}},
				{Path: "/agents", Cancel: new(true), Errors: "acp"},
				{Path: "/{rest:.*}", Settings: Settings{}},
			}
		})
		without := cancelling("/charges", "k")
		without.header.Del("Authorization")
		g.send(0, without).wantsProblem(400, "namespace-required")
		g.send(0, cancelling("/charges", "")).wantsProblem(400, "key-missing")
		g.send(0, cancelling("/orders", "k")).wantsProblem(400, "bad-request")
		g.send(0, cancelling("charges", "k")).wantsProblem(400, "bad-request")
		g.send(0, charge(protocol.CancelPath, "k")).wantsProblem(400, "bad-request")
		got := cancelling("/charges", "k")
		got.method = http.MethodPut
		g.send(0, got).wantsProblem(405, "method-not-allowed").wantsHeader("Allow", "POST, OPTIONS")
		got.body = `{"method":"DELETE","path":"/charges"}`
		got.method = http.MethodPost
		g.send(0, got).wantsProblem(400, "bad-request")

		g.send(0, cancelling("/agents", "")).wantsProblem(400, "key-missing")

		preflight := call{method: http.MethodOptions, path: protocol.CancelPath, header: http.Header{
			"Origin": {shop}, "Access-Control-Request-Method": {"POST"}, "Access-Control-Request-Headers": {"authorization,idempotency-key"}}}
		g.send(0, preflight).wants(204).wantsHeader("Access-Control-Allow-Origin", shop).wantsHeader("Access-Control-Allow-Methods", "POST").
			wantsHeader("Access-Control-Allow-Headers", "authorization,idempotency-key")
		g.send(0, cancelling("/charges", "k", "Origin", shop)).wants(200).wantsHeader("Access-Control-Allow-Origin", shop)
		g.upstream.wantsHits(0)
	})
}

// TestTheRouteThatRanIsAskedAboutItsAttempt: the outcome at /refunds/ is unknown. A retry without the
// slash, and a cancellation that names another path, have the default route.
func TestTheRouteThatRanIsAskedAboutItsAttempt(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startLedger(t)
		g := startRig(t, 1, func(c *Config) {
			service.settling(c)
			cancellable(c)
			c.Routes = []Route{{Path: "/refunds/", Settle: "/outcome"}}
			c.Default.Settle = "/another"
		})
		g.gateways[0].settleTime = 50 * time.Millisecond
		service.respondWith(says("pending"))
		g.send(0, charge("/refunds/?how=lost-after", "k")).wantsProblem(504, "outcome-unknown")
		g.send(0, charge("/refunds?how=lost-after", "k")).wantsProblem(409, "outcome-unknown")
		g.send(0, cancelling("/charges", "k")).wantsProblem(409, "outcome-unknown")
		service.respondWith(nil)
		g.send(0, charge("/refunds?how=lost-after", "k", "Prefer", "wait=30")).wants(201).replay()
		service.wantsRuns(1)
	})
}
