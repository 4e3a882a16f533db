package gateway

import (
	"encoding/base64"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// jwt returns the nth token with these claims, as a value of Authorization.
func jwt(n int, claims string) string {
	return fmt.Sprintf("Bearer e30.%s.signature%d", base64.RawURLEncoding.EncodeToString([]byte(claims)), n)
}

const ann = `{"iss":"https://id.example","sub":"ann","exp":32503680000}`

func TestARenewedJWTIsRefused(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		log, registry := new(lockedBuffer), prometheus.NewRegistry()
		g := startRig(t, 1, func(c *Config) {
			c.Log, c.Metrics = slog.New(slog.NewTextHandler(log, nil)), registry
			c.Routes = []Route{{Path: "/held", Cancel: new(true)}}
		})
		const counter = "onced_gateway_requests_total credential-changed /held"
		if _, ok := samples(t, registry)[counter]; !ok {
			t.Error("the counter does not exist before the first refusal")
		}
		request := func(n int) call { return post("/held", "k", "x", "Authorization", jwt(n, ann)) }
		refused := func(c call, retryable bool) {
			t.Helper()
			a := g.send(0, c).wantsProblem(409, "credential-changed").wantsHeader("Idempotency-TTL")
			if !strings.Contains(a.body, fmt.Sprintf(`"retryable":%t`, retryable)) || !strings.Contains(a.body, "do not use a new key") || strings.Contains(a.body, "run 1") {
				t.Errorf("the refusal is %s", a.body)
			}
		}
		cancel := cancelling("/held", "k")
		cancel.header.Set("Authorization", jwt(3, ann))

		first := make(chan *reply, 1)
		go func() { first <- g.send(0, request(1)) }()
		g.upstream.awaitHeld()
		refused(request(2), true)
		refused(cancel, true)
		if a := g.send(0, cancel); strings.Contains(a.body, "send the same request") {
			t.Errorf("a client that cancels is asked to pay: %s", a.body)
		}
		g.upstream.open()
		(<-first).wants(200).first()
		refused(request(2), false)
		refused(cancel, false)
		g.send(0, request(1)).wants(200).replay()
		g.upstream.wantsHits(1)
		if n := samples(t, registry)[counter]; n != 5 {
			t.Errorf("%v refusals are counted", n)
		}
		if text := log.String(); !strings.Contains(text, "scoped by caller-url alone") || strings.Count(text, "a cancellation is scoped by its JWT") != 1 {
			t.Errorf("the log is %s", text)
		}
	})
}

func TestWhichSecondTokenIsRefused(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) {
			c.Routes = []Route{
				{Path: "/organisations", RenewedToken: "run"},
				{Path: "/tenants", Namespace: "authorization, header:X-Tenant"},
				{Path: "/status/502", OnLapse: "retry"},
				{Path: "/agents", Errors: "ucp", Namespace: "header:Authorization"},
			}
		})
		const expired = `{"iss":"https://id.example","sub":"ann","exp":1.5e9}`
		for i, c := range []struct {
			name, path, first, second string
			tenant, body              string // of the second request, if they differ
			want                      int
		}{
			{name: "renewed", path: "/charges", first: jwt(1, ann), second: "bearer  " + jwt(2, ann)[7:], want: 409},
			{name: "a number as subject", path: "/charges", first: jwt(1, `{"sub":7}`), second: jwt(2, `{"sub":7,"exp":1}`), want: 409},
			{name: "after a 500", path: "/status/500", first: jwt(1, ann), second: jwt(2, ann), want: 409},
			{name: "after a 502 with on-lapse retry", path: "/status/502", first: jwt(1, ann), second: jwt(2, ann), want: 409},
			{name: "after a 201 for an expired token", path: "/status/201", first: jwt(1, expired), second: jwt(2, ann), want: 409},
			{name: "the same tenant", path: "/tenants", first: jwt(1, ann), second: jwt(2, ann), want: 409},
			{name: "an agent", path: "/agents", first: jwt(1, ann), second: jwt(2, ann), want: 503},
			{name: "after a 200 for an expired token", path: "/charges", first: jwt(1, expired), second: jwt(2, ann), want: 409},
			{name: "after GraphQL's 200 for such a token", path: "/api/graphql", first: jwt(1, expired), second: jwt(2, ann), want: 409},
			{name: "after a 401 for such a token", path: "/status/401", first: jwt(1, expired), second: jwt(2, ann), want: 401},
			{name: "after a 401", path: "/status/401", first: jwt(1, ann), second: jwt(2, ann), want: 401},
			{name: "after a 402", path: "/status/402", first: jwt(1, ann), second: jwt(2, ann), want: 402},
			{name: "another body", path: "/charges", first: jwt(1, ann), second: jwt(2, ann), body: "y", want: 200},
			{name: "another subject", path: "/charges", first: jwt(1, ann), second: jwt(2, `{"iss":"https://id.example","sub":"bob"}`), want: 200},
			{name: "another issuer", path: "/charges", first: jwt(1, ann), second: jwt(2, `{"sub":"ann"}`), want: 200},
			{name: "another tenant", path: "/tenants", first: jwt(1, ann), second: jwt(2, ann), tenant: "two", want: 200},
			{name: "no subject", path: "/charges", first: jwt(1, `{}`), second: jwt(2, `{}`), want: 409},
			{name: "no JWTs", path: "/charges", first: "Bearer a.b.c", second: "Bearer a.b.d", want: 409},
			{name: "renewed-token: run", path: "/organisations", first: jwt(1, ann), second: jwt(2, ann), want: 200},
		} {
			key := fmt.Sprint("k", i)
			g.send(0, post(c.path, key, "x", "Authorization", c.first, "X-Tenant", "one"))
			got := g.send(0, post(c.path, key, "x"+c.body, "Authorization", c.second, "X-Tenant", "one"+c.tenant)).first()
			if got.status != c.want || got.status == 409 && strings.Contains(got.body, `"retryable":true`) { // nothing settles these keys
				t.Errorf("%s: %d %s, want %d", c.name, got.status, got.body, c.want)
			}
		}
	})
}

// TestOneJWTSubjectMayActForSeveralCallers: a billing job has a JWT for each tenant, all with the same sub.
func TestOneJWTSubjectMayActForSeveralCallers(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service, started := startAccounts(t), 0
		service.respondWith(func(w http.ResponseWriter, r *http.Request) {
			tenant := r.Header.Get("Authorization")
			fmt.Fprintf(w, `{"sub":%q}`, tenant[len(tenant)-1:])
		})
		g := startRig(t, 2, func(c *Config) {
			service.asking(c)
			if started++; started == 2 {
				c.Default.CallerURL, c.Default.Namespace = "", ""
			}
		})
		g.awaitNewestLevel()
		for _, key := range []string{"bill-2026-12", "a-long-key-for-the-bill-of-2026-12"} {
			for tenant := range 3 {
				bill := post("/charges", key, "x", "Authorization", jwt(tenant, ann))
				g.send(0, bill).wants(201).first()
				g.send(0, bill).wants(201).replay()
				g.send(1, bill).wantsProblem(409, "credential-changed") // this gateway has no caller-url yet
			}
		}
	})
}

func (g *rig) awaitNewestLevel() {
	g.t.Helper()
	eventually.True(g.t, "the feature level", func() bool {
		return !slices.ContainsFunc(g.nodes, func(n *cluster.Node) bool { return n.Meta().GetFeatureLevel() < fsm.FeatureLevel })
	})
}

func TestKnownCallersMayShareAPaymentsKey(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startAccounts(t)
		g := startRig(t, 1, func(c *Config) {
			service.asking(c)
			c.Routes = []Route{{Path: "/charges", Preset: "payment"}, {Path: "/by-token", Preset: "payment", Namespace: "authorization,caller"}}
		})
		g.awaitNewestLevel()
		pay := func(path, key, token string) *reply {
			return g.send(0, post(path, key, "x", "Authorization", "Bearer "+token))
		}
		for _, key := range anyKeys {
			for _, customer := range []string{"ann", "bob", "eve"} {
				pay("/charges", key, customer+".1").wants(201).first()
				pay("/charges", key, customer+".2").wants(201).replay()
			}
		}
		// Here a renewed token changes the scope, so Bob's record would not stop his retry.
		pay("/by-token", uuid, "ann.1").wants(201).first()
		pay("/by-token", uuid, "bob.1").wantsProblem(409, "credential-changed")
	})
}

func TestAGuestWhoLogsInBeforeTheRetryPaysOnce(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startAccounts(t)
		service.respondWith(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprintf(w, `{"sub":%q}`, r.Header.Get("Cookie")+r.Header.Get("Authorization"))
		})
		g := startRig(t, 1, func(c *Config) {
			service.asking(c)
			c.Routes = []Route{{Path: "/charges", Preset: "payment"}, {Path: "/plans", Preset: "payment", RenewedToken: "run"}}
		})
		g.awaitNewestLevel()
		pay := func(path, key, session string) call {
			return post(path, key, "x", "Authorization", "Basic shared.password", "Cookie", "session="+session)
		}
		g.send(0, pay("/charges", uuid, "guest17")).wants(201).first()
		g.send(0, pay("/charges", uuid, "user42")).wantsProblem(409, "credential-changed")
		g.send(0, post("/charges", uuid, "x", "Authorization", "Bearer user42.1")).wantsProblem(409, "credential-changed")
		cancel := cancelling("/charges", uuid)
		cancel.header.Set("Cookie", "session=user42")
		g.send(0, cancel).wantsProblem(409, "credential-changed")

		for _, customer := range []string{"ann", "bob"} {
			g.send(0, pay("/charges", "order-1", customer)).wants(201).first()
			g.send(0, pay("/plans", "subscribe-pro-2026-12-28", customer)).wants(201).first()
		}
	})
}
