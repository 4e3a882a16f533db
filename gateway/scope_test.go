package gateway

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/tests/virtual"
)

// anyKeys look plain, random, and random without being so. A key's looks decide nothing.
var anyKeys = []string{"order-1", "1541815603606036480", "subscribe-pro-2026-12-28", "report-b2b-2027-01-06", uuid, "V1StGXR8_Z5jdHi6B-myT"}

func TestARouteThatTakesKeysNeedsAScope(t *testing.T) {
	t.Parallel()
	for want, cfg := range map[string]Config{
		"route default":  {Routes: []Route{{Path: "/charges", CallerURL: "/me"}}},
		"route /charges": {Routes: []Route{{Path: "/charges", Preset: config.PresetPayment}}, Default: Settings{Key: config.KeyOff}},
	} {
		cfg.Log = slog.New(slog.DiscardHandler)
		if _, err := New(cfg); err == nil || !strings.Contains(err.Error(), want+" has no key scope") {
			t.Errorf("%s: %v", want, err)
		}
	}
}

func TestAScopeIsTakenLiterally(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) {
			byAuthorization(c)
			c.Routes = []Route{
				{Path: "/shared", Namespace: "shared"},
				{Path: "/mixed", Namespace: "optional-authorization"},
				{Path: "/hooks", Preset: config.PresetWebhook},
				{Path: "/by-path", Namespace: "authorization,path"},
				{Path: "/by-key", Namespace: "authorization,optional-header:X-Api-Key"},
				{Path: "/by-session", Namespace: "optional-cookie:session,path"},
			}
		})
		token := []string{"Authorization", "Bearer t"}
		for _, key := range anyKeys {
			for _, c := range []struct {
				call
				fix string
			}{
				{post("/x", key, "x"), "optional-authorization"},
				{post("/x", key, "x", "X-Api-Key", "ann"), "namespace: header:NAME"},
				{post("/x", key, "x", "Cookie", "session=ann"), "caller-url"},
				{post("/by-path", key, "x"), "optional-authorization"},
				{post("/by-key", key, "x", "X-Api-Key", "ann"), "optional-authorization"},
				{post("/by-session", key, "x", token...), "add optional-authorization"},
				{post("/by-session", key, "x", append(token, "Cookie", "theme=dark")...), "add optional-authorization"},
			} {
				if refusal := g.send(0, c.call).wantsProblem(400, "namespace-required").body; !strings.Contains(refusal, c.fix) {
					t.Errorf("%q is missing in %s", c.fix, refusal)
				}
			}
		}
		g.upstream.wantsHits(0)
		for _, c := range []call{
			post("/x", "a", "x", "Authorization", "Basic dHJhZGU6b3Blbg==", "Cookie", "session=ann"),
			post("/shared", "b", "x"),
			post("/shared", "c", "x", token...),
			post("/mixed", "d", "x"),
			post("/hooks", "e", "x", token...),
			post("/by-session", "f", "x"),
			post("/by-session", "g", "x", append(token, "Cookie", "session=ann")...),
		} {
			g.send(0, c).wants(200).first()
			g.send(0, c).wants(200).replay()
		}
		g.send(0, post("/mixed", "d", "x", "Cookie", "lb=1")).wants(200).replay() // the guest got that cookie with the response
	})
}

func TestAnyKeyRunsOnceWithAnyToken(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) {
			byAuthorization(c)
			c.Routes = []Route{
				{Path: "/pay", Preset: config.PresetPayment},
				{Path: "/session", Namespace: "cookie:session"},
				{Path: "/both", Namespace: "authorization,cookie:session"},
				{Path: "/account", Namespace: "authorization,optional-header:X-Account"},
				{Path: "/run", RenewedToken: "run"},
			}
		})
		one, two, annsJWT := []string{"Authorization", "Bearer one"}, []string{"Authorization", "Bearer two"}, []string{"Authorization", jwt(1, ann)}
		account := func(name string, token []string) []string { return append([]string{"X-Account", name}, token...) }
		session := func(id string, token []string) []string { return append([]string{"Cookie", "session=" + id}, token...) }
		for n, c := range []struct {
			name, path    string
			first, second []string
			runsAgain     bool
		}{
			{"a renewed token", "/x", one, two, false},
			{"a payment", "/pay", one, two, false},
			{"a new kind of token", "/x", one, annsJWT, false},
			{"a renewed session", "/session", session("1", nil), session("2", nil), false},
			{"a renewed session beside a JWT", "/both", session("1", annsJWT), session("2", annsJWT), false},
			{"one account", "/account", account("a", one), account("a", two), false},
			{"two accounts", "/account", account("a", one), account("b", one), true},
			{"a platform and its account", "/account", one, account("a", one), true},
			{"renewed-token: run", "/run", one, two, true},
		} {
			for _, key := range anyKeys {
				key = string(rune('a'+n)) + key[1:]
				inCase(t, c.name+" with "+key, func() {
					g.send(0, post(c.path, key, "x", c.first...)).wants(200).first()
					if second := g.send(0, post(c.path, key, "x", c.second...)); c.runsAgain {
						second.wants(200).first()
					} else if refusal := second.wantsProblem(409, "credential-changed").body; !strings.Contains(refusal, "renewed-token: run") {
						t.Errorf("the refusal is %s", refusal)
					}
				})
			}
		}
		g.send(0, post("/status/401", uuid, "x", one...)).wants(401)
		g.send(0, post("/status/401", uuid, "x", two...)).wants(401).first()
	})
}
