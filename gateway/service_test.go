package gateway

import (
	"net/url"
	"strings"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/limits"
	"github.com/onced/onced/internal/tests/virtual"
)

// services sets the service names of the gateways of a rig.
func services(names ...string) func(*Config) {
	started := 0
	return func(c *Config) {
		c.Service = names[started]
		started++
		c.Routes = []Route{
			{Path: "/shared", Namespace: "shared"},
			{Path: "/token", Namespace: "token"},
			{Path: "/host", Namespace: "host"},
		}
	}
}

func TestServicesOnOneClusterShareNoKeys(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 3, services("", "orders", "payments"))
		token := g.changeToken(fsm.Kind_CREATE_TOKEN, "shop", "1", fsm.Role_CLIENT)
		for path, namespace := range map[string]string{
			"/x": "authorization:" + hashOf("Bearer a"), "/shared": "default", "/token": "shop", "/host": "host:" + hashOf("pay.example"),
		} {
			inCase(t, path, func() {
				c := post(path, "k"+path[1:], "x", "Authorization", "Bearer a", "Onced-Token", token, "Host", "pay.example")
				for i, before := range []string{"", "orders/", "payments/"} {
					g.send(i, c).wants(200).first()
					g.send(i, c).wants(200).replay()
					if rec := g.recordIn(before+namespace, "k"+path[1:]); rec.GetState() != fsm.State_COMPLETED {
						t.Errorf("in %s there is %v", before+namespace, rec)
					}
				}
			})
		}
	})
}

func TestATokenWithALongNamespaceIsRefusedInWords(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, services("payments"))
		text := fsm.TokenText("long", "1")
		o, _, err := g.nodes[0].ChangeToken(t.Context(), &fsm.Command{Kind: fsm.Kind_CREATE_TOKEN, Token: &fsm.Token{
			Id: "long", Name: "long", Namespace: strings.Repeat("n", limits.MaxKey), Role: fsm.Role_CLIENT, Secrets: []*fsm.Secret{{Digest: fsm.SecretDigest(text)}},
		}})
		if err != nil || o.Code != fsm.Code_OK {
			t.Fatal(o, err)
		}
		if r := g.send(0, post("/token", "k", "x", "Onced-Token", text)).wantsProblem(403, "forbidden"); !strings.Contains(r.body, "at most 246 bytes") {
			t.Errorf("it says %s", r.body)
		}
	})
}

// One service may call another, and forward the header Via.
func TestARequestMayPassTheGatewaysOfTwoServices(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 2, services("orders", "payments"))
		g.gateways[0].upstreams.Instances[0].URL = &url.URL{Scheme: "http", Host: g.servers[1].Listener.Addr().String()}
		g.send(0, post("/x", "k", "x")).wants(200).first()
		g.send(0, post("/x", "k", "x")).wants(200).replay()
		g.upstream.wantsHits(1)
	})
}

func TestNamesOfServices(t *testing.T) {
	for name, want := range map[string]bool{
		"payments": true, "a": true, "Pay_ments-2.eu": true, strings.Repeat("a", limits.MaxName): true,
		"": false, strings.Repeat("a", limits.MaxName+1): false, "a/b": false, "a b": false, "header:x": false, "zahlungsströme": false,
	} {
		if limits.IsName(name) != want {
			t.Errorf("%q: %v", name, !want)
		}
	}
}
