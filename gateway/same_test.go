package gateway

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/virtual"
)

const purchase = `{"customer":"c1","order":{"id":7},"amount":42}`

func operationOf(key string) string {
	return fsm.Key{Namespace: protocol.DefaultNamespace, Key: key}.Operation()
}

func comparing(then string) Settings {
	return Settings{Same: []string{"customer", "order.id", "amount"}, SameThen: then}
}

func TestTheServiceLearnsOfADuplicate(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) { c.Routes = []Route{{Path: "/{rest:.*}", Settings: comparing("")}} })
		for i, c := range []struct{ key, path, body, sameAs string }{
			{"first", "/charges", purchase, ""},
			{"retry", "/charges", ` {"amount":42.0,"order":{"id":7,"note":"x"},"customer":"\u00631"}`, "first"},
			{"another-path", "/refunds", purchase, ""},
			{"session-1", "/checkout_sessions/1/complete", purchase, ""},
			{"session-2", "/checkout_sessions/2/complete", purchase, ""},
			{"session-1-again", "/checkout_sessions/1/complete", purchase, "session-1"},
			{"another-amount", "/charges", `{"customer":"c1","order":{"id":7},"amount":43}`, ""},
			{"a-guest", "/charges", `{"customer":null,"order":{"id":7},"amount":42}`, ""},
			{"another-guest", "/charges", `{"customer":null,"order":{"id":7},"amount":42}`, ""},
			{"without-a-field", "/charges", `{"customer":"c1","order":7,"amount":42}`, ""},
			{"no-json", "/charges", "customer=c1", ""},
		} {
			g.send(0, post(c.path, c.key, c.body, "Onced-Same-As", "made up")).wants(200)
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

func TestADuplicateIsRefusedUntilTheClientAllowsIt(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 2, func(c *Config) {
			c.Routes = []Route{{Path: "/agents", Settings: comparing("refuse")}, {Path: "/{rest:.*}", Settings: comparing("refuse")}}
			c.Routes[0].Errors, c.Routes[0].Namespace = "acp", "shared"
		})
		g.send(0, post("/status/402", "declined", purchase)).wants(402)
		g.send(0, post("/status/402", "another-card", purchase)).wants(402)
		g.send(0, post("/status/500", "failed", purchase)).wants(500)
		refused := g.send(1, post("/status/500", "again", purchase)).wantsProblem(409, "same-request").first()
		var p struct {
			Operation, State string
			Retryable        bool
		}
		if err := json.Unmarshal([]byte(refused.body), &p); err != nil || p.Operation != operationOf("failed") || p.State != "completed" || p.Retryable {
			t.Errorf("the problem is %s", refused.body)
		}
		g.send(0, post("/status/500", "again", purchase)).wantsProblem(409, "same-request").replay()
		g.send(0, post("/status/500", "again", purchase, "Onced-Allow-Same", "yes")).wantsProblem(409, "same-request")
		g.upstream.wantsHits(3)
		g.send(0, post("/status/500", "again", purchase, "Onced-Allow-Same", p.Operation)).wants(500).first()
		last := g.upstream.wantsHits(4)[3].header
		if last.Get("Onced-Same-As") != p.Operation || last.Get("Onced-Allow-Same") != "" {
			t.Errorf("the service got %v", last)
		}

		g.send(0, post("/agents", "one", purchase)).wants(200)
		for range 2 {
			a := g.send(0, post("/agents", "two", purchase)).wants(400).wantsHeader("Content-Type", "application/json")
			if !strings.HasPrefix(a.body, `{"code":"same_request","message":"the caller has made`) {
				t.Errorf("an agent gets %s", a.body)
			}
		}
	})
}
