package gateway

import (
	"log/slog"
	"maps"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/gateway/identity"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestSameReadsArraysFormsAndTheQuery(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) { c.Default.Same = []string{"customer", "items.*.sku", "query:dry_run"} })
		const order, form = `{"customer":"c1","items":[{"sku":"a"},{"sku":"b"}]}`, "customer=c+2&items[0][sku]=a&items[1][sku]=b"
		for i, c := range []struct{ key, query, media, body, sameAs string }{
			{"dry-run", "?dry_run=true", "", order, ""},
			{"flag", "?dry_run", "", order, ""},
			{"order", "", "", order, ""},
			{"again", "?utm=x", "", `{"items":[{"sku":"a","at":1},{"sku":"b"}],"customer":"c1"}`, "order"},
			{"curl", "", identity.FormMedia, order, "again"},
			{"dry-run-again", "?a=1&dry%5Frun=true", "", order, "dry-run"},
			{"another-item", "", "", `{"customer":"c1","items":[{"sku":"a"},{"sku":"c"}]}`, ""},
			{"guest", "", "", `{"customer":"","items":[{"sku":"a"}]}`, ""},
			{"another-guest", "", "", `{"customer":"","items":[{"sku":"a"}]}`, ""},
			{"form", "", identity.FormMedia, form, ""},
			{"form-again", "", identity.FormMedia + "; charset=UTF-8", "csrf=9&items%5B1%5D%5Bsku%5D=b&items%5B0%5D%5Bsku%5D=a&customer=c%202", "form"},
			{"text", "", "text/plain", form, ""},
			{"guest-form", "", identity.FormMedia, "customer=&items[0][sku]=a", ""},
			{"another-guest-form", "", identity.FormMedia, "customer=&items[0][sku]=a", ""},
		} {
			g.send(0, post("/orders"+c.query, c.key, c.body, "Content-Type", c.media)).wants(200)
			want := ""
			if c.sameAs != "" {
				want = operationOf(c.sameAs)
			}
			if got := g.upstream.wantsHits(i + 1)[i].header.Get("Onced-Same-As"); got != want {
				t.Errorf("%s: Onced-Same-As is %q, want %q", c.key, got, want)
			}
		}
	})
}

func TestRequestsWithoutTheOnlyParameterOfSameAreNotCompared(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) { c.Default.Same, c.Default.SameThen = []string{"query:order"}, "refuse" })
		g.send(0, post("/orders", "a", "{}")).wants(200)
		g.send(0, post("/orders", "b", "{}")).wants(200)
		g.send(0, post("/orders?order=1", "c", "{}")).wants(200)
		g.send(0, post("/orders?order=1", "d", "{}"))
		g.upstream.wantsHits(3)
	})
}

func TestAKeyIsTakenFromAFormOrAnArray(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) {
			c.Default.KeyField = "events.0.id"
		})
		for key, c := range map[string]call{
			"e1":  post("/x", "", `{"events":[{"id":"e1"}]}`),
			"e/2": post("/x", "", "n=1&events[0][id]=e%2F2", "Content-Type", identity.FormMedia),
		} {
			g.send(0, c).wants(200).first().wantsHeader("Idempotency-Key", key)
			g.send(0, c).wants(200).replay()
		}
		// Where keys are optional, these forms pass unchanged.
		const twice = "events[0][id]=a&events[0][id]=b"
		for _, body := range []string{"", "n=1", "events[0][id]=k&file=" + strings.Repeat("x", 2<<20)} {
			g.send(0, post("/x", "", body, "Content-Type", identity.FormMedia)).wants(200).wantsHeader("Idempotency-Key")
			if hits := g.upstream.seen(); hits[len(hits)-1].body != body {
				t.Errorf("of %.40q the upstream saw %.40q", body, hits[len(hits)-1].body)
			}
		}
		g.send(0, post("/x", "", twice, "Content-Type", identity.FormMedia)).wantsProblem(400, "key-invalid")
	})
}

func TestIgnoreLeadsIntoArrays(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) { c.Default.Ignore = []string{"items.*.at", "tags.0", "a.b"} })
		eventually.True(t, "the feature level", func() bool { return g.nodes[0].Meta().FeatureLevel >= fsm.CallerLevel })
		send := func(body string) *reply { return g.send(0, post("/x", "k", body, "Content-Type", "application/json")) }
		send(`{"items":[{"n":1,"at":1},{"n":2}],"tags":["try 1","x"],"a.b":1}`).wants(200).first()
		send(`{"items":[{"n":1,"at":2},{"n":2,"at":2}],"tags":["try 2","x"],"a.b":2}`).wants(200).replay()
		send(`{"items":[{"n":1,"at":1},{"n":3}],"tags":["try 1","x"]}`).wantsProblem(422, "key-reused")
		send(`{"items":[{"n":1,"at":1},{"n":2}],"tags":["x"]}`).wantsProblem(422, "key-reused")
	})
}

func TestRequestsThatLackAProtectionAreCountedAndLogged(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		log, registry := new(lockedBuffer), prometheus.NewRegistry()
		g := startRig(t, 1, func(c *Config) {
			c.Log, c.Metrics = slog.New(slog.NewTextHandler(log, nil)), registry
			c.Routes = []Route{
				{Path: "/shared", Namespace: "shared"},
				{Path: "/hooks", Namespace: "path,query"},
				{Path: "/tenants", Namespace: "host"},
				{Path: "/plans", Namespace: "optional-authorization,path", Same: []string{"plan"}},
			}
		})
		for _, c := range []call{post("/shared", "k", ""), post("/hooks", "k", ""), post("/other", "", ""), post("/plans", "k", `{"plan":1}`, "Authorization", jwt(1, ann))} {
			g.send(0, c).wants(200)
		}
		if strings.Contains(log.String(), "WARN") {
			t.Fatalf("nothing lacks a protection, but the log has %s", log)
		}
		for _, key := range []string{"a", "b", "", "", ""} {
			g.send(0, post("/plans", key, `{"Plan":1}`, "X-User", key)).wants(200)
		}
		g.send(0, post("/other", "opaque", "", "Authorization", "Bearer t")).wants(200)
		g.send(0, post("/Shared/", "", "")).wants(200)
		g.send(0, post("/tenants", "k", "", "Host", "gateway.internal", "X-Forwarded-Host", "one.example")).wants(200)
		g.send(0, post("/tenants", "k", "", "Host", "one.example", "X-Forwarded-Host", "One.example:443")).wants(200)
		families, err := registry.Gather()
		counts := map[string]float64{}
		for _, family := range families {
			for _, m := range family.Metric {
				if family.GetName() == "onced_gateway_unprotected_total" && m.Counter.GetValue() > 0 {
					counts[m.Label[0].GetValue()+" "+m.Label[1].GetValue()] = m.Counter.GetValue()
				}
			}
		}
		if want := map[string]float64{"no-key /plans": 3, "near-miss /shared": 1, "other-host /tenants": 1}; err != nil || !maps.Equal(counts, want) {
			t.Errorf("the counts are %v (%v), want %v", counts, err, want)
		}
		if text := log.String(); strings.Count(text, "Set key: required") != 1 || !strings.Contains(text, "path=/Shared/") || strings.Count(text, "check the field names") != 1 {
			t.Errorf("the log has %s", text)
		}
	})
}
