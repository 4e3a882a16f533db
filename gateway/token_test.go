package gateway

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/httpserver"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/virtual"
)

// changeToken gives a token a new secret, and returns the token's text.
func (g *rig) changeToken(kind fsm.Kind, name, secret string, role fsm.Role) string {
	g.t.Helper()
	text := fsm.TokenText(name, secret)
	o, _, err := g.nodes[0].ChangeToken(g.t.Context(), &fsm.Command{Kind: kind, Token: &fsm.Token{
		Id: name, Name: name, Namespace: name, Role: role, Secrets: []*fsm.Secret{{Digest: fsm.SecretDigest(text)}},
	}})
	if err != nil || o.Code != fsm.Code_OK {
		g.t.Fatalf("%v: %v, %v", kind, o, err)
	}
	return text
}

func TestATokenIsTheCallersNamespaceAndNotTheServices(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var audit bytes.Buffer // read once the gateway has responded
		g := startRig(t, 1, func(c *Config) {
			c.Default.Namespace = "token"
			c.Audit = httpserver.NewAudit(slog.New(slog.NewTextHandler(&audit, nil)))
		})
		shop := g.changeToken(fsm.Kind_CREATE_TOKEN, "shop", "1", fsm.Role_CLIENT)
		bank := g.changeToken(fsm.Kind_CREATE_TOKEN, "bank", "1", fsm.Role_CLIENT)
		monitor := g.changeToken(fsm.Kind_CREATE_TOKEN, "monitor", "1", fsm.Role_MONITOR)
		sent := func(key, token, authorization string) *reply {
			t.Helper()
			return g.send(0, post("/x", key, "x", "Onced-Token", token, "Authorization", authorization))
		}
		sent("k", shop, "Bearer old").wants(200).first()
		sent("k", bank, "Bearer old").wants(200).first()
		renewed := g.changeToken(fsm.Kind_ROTATE_TOKEN, "shop", "2", fsm.Role_CLIENT)
		sent("k", renewed, "Bearer new").wants(200).replay()
		sent("k", shop, "Bearer old").wantsHeader("WWW-Authenticate", protocol.TokenHeader).wantsProblem(401, "unauthenticated")
		sent("k", monitor, "").wantsProblem(403, "forbidden")
		g.send(0, post("/x", "k", "x")).wantsProblem(401, "unauthenticated")
		g.send(0, post("/x", "k", "x", "Onced-Token", bank, "Onced-Token", renewed)).wantsProblem(401, "unauthenticated")
		sent("", shop, "Bearer old").wants(200)
		if lines := audit.String(); strings.Count(lines, "msg=audit") != 4 || !strings.Contains(lines, "token=monitor address=127.0.0.1 method=POST") || strings.Contains(lines, "onced_") {
			t.Errorf("the audit log has\n%s", lines)
		}
		seen := g.upstream.seen()
		if len(seen) != 3 {
			t.Errorf("%d requests have reached the upstream, want 3", len(seen))
		}
		for _, hit := range seen {
			if hit.header.Get("Onced-Token") != "" || hit.header.Get("Authorization") != "Bearer old" {
				t.Errorf("the upstream sees %v", hit.header)
			}
		}
		if rec := g.recordIn("shop", "k"); rec.GetState() != fsm.State_COMPLETED {
			t.Errorf("the namespace of the token has %v", rec)
		}
	})
}

func TestANamespaceHasAsManyRequestsInFlightAsItMay(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) { c.MaxInFlightPerNamespace = 1 })
		held := make(chan *reply, 1)
		go func() { held <- g.send(0, post("/held", "a", "x", "Authorization", "Bearer a")) }()
		g.upstream.awaitHeld()
		g.send(0, post("/x", "b", "x", "Authorization", "Bearer a")).wantsHeader("Retry-After", "1").wantsProblem(429, "overloaded")
		g.send(0, post("/x", "c", "x", "Authorization", "Bearer b")).wants(200)
		g.send(0, post("/x", "", "x", "Authorization", "Bearer a")).wants(200)
		g.upstream.open()
		(<-held).wants(200)
		g.send(0, post("/x", "b", "x", "Authorization", "Bearer a")).wants(200).first()
	})
}
