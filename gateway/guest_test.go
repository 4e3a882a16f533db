package gateway

import (
	"strings"
	"testing"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestCallersWhoShareAScopeNeedRandomKeys(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) {
			withDefaultScope(c)
			c.Routes = []Route{
				{Path: "/shared", Namespace: "shared"},
				{Path: "/mixed", Namespace: "optional-authorization"},
				{Path: "/hooks", Preset: config.PresetWebhook},
				{Path: "/by-path", Namespace: "authorization,path"},
				{Path: "/by-key", Namespace: "authorization,optional-header:X-Api-Key"},
				{Path: "/by-session", Namespace: "authorization,cookie:session"},
			}
		})
		password := []string{"Authorization", "Basic dHJhZGU6b3Blbg=="}
		session := append([]string{"Cookie", "session=ann"}, password...)
		for _, c := range []call{
			post("/x", "order-1", "x"),
			post("/x", "subscribe-pro-2026-12-28", "x", "X-Api-Key", "ann"),
			post("/x", "order-1", "x", session...),
			post("/by-path", "order-1", "x"),
			post("/by-key", "order-1", "x"),
		} {
			refusal := g.send(0, c).wantsProblem(400, "namespace-required").body
			for _, advice := range []string{"random key", "--namespace", "optional-authorization", "may have run"} {
				if !strings.Contains(refusal, advice) {
					t.Errorf("%q is missing in %s", advice, refusal)
				}
			}
		}
		g.upstream.wantsHits(0)
		for _, c := range []call{
			post("/x", uuid, "x"),
			post("/x", uuid, "with a session", session...),
			post("/x", "a", "x", password...),
			post("/x", "b", "x", "Authorization", "Bearer t", "Cookie", "lb=1"),
			post("/shared", "c", "x"),
			post("/mixed", "d", "x"),
			post("/mixed", "e", "x", session...),
			post("/hooks", "f", "x"),
			post("/by-key", "g", "x", "X-Api-Key", "ann"),
			post("/by-session", "h", "x", session...),
		} {
			g.send(0, c).wants(200).first()
			g.send(0, c).wants(200).replay()
		}
	})
}

func TestAGuestsRetryMayHaveANewCookie(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) {
			withDefaultScope(c)
			c.Service = "shop"
			c.Routes = []Route{{Path: "/form", KeyField: "key"}, {Path: "/charges", Preset: config.PresetPayment, Namespace: "authorization,path"}}
		})
		for _, first := range []call{
			post("/x", "x-"+uuid, "x"),
			post("/Charges/", "charge-"+uuid, "x"),
			post("/form", "", "key=form-"+uuid, "Content-Type", "application/x-www-form-urlencoded"),
		} {
			g.send(0, first).wants(200).first()
			first.header.Set("Cookie", "lb=1")
			g.send(0, first).wants(200).replay()
		}
		refusal := g.send(0, post("/x", uuid, "x", "Cookie", "session=ann")).wantsProblem(400, "namespace-required")
		if !strings.Contains(refusal.body, "may have run") {
			t.Errorf("the refusal is %s", refusal.body)
		}
		g.upstream.wantsHits(3)
	})
}
