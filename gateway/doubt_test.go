package gateway

import (
	"bytes"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/cluster/backup"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/inprocess"
	"github.com/onced/onced/internal/tests/virtual"
)

// tenants starts a service that has a database for each host and X-Tenant. It charges and then
// responds with 500, and follows the rules of settle at /outcome.
func tenants(t *testing.T) []*url.URL {
	var done sync.Map
	server := virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		row := r.Host + " " + r.Header.Get("X-Tenant") + " " + r.Header.Get(protocol.OperationHeader)
		if r.URL.Path != "/outcome" {
			done.Store(row, "201")
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		outcome, _ := done.LoadOrStore(row, "none")
		w.Header().Set(protocol.OutcomeHeader, outcome.(string))
		w.Header().Set(protocol.FenceHeader, r.Header.Get(protocol.FenceHeader))
	}))
	at, _ := url.Parse(server.URL)
	return []*url.URL{at}
}

func TestAnOutcomeCheckReachesTheTenantOfItsRequest(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := tenants(t)
		g := startRig(t, 1, func(c *Config) {
			c.Upstreams, c.Default.Settle, c.Default.Unknown = service, "/outcome", []int{500}
			c.Routes = []Route{
				{Path: "/named", SettleRepeat: []string{"host", "x-tenant"}},
				{Path: "/hosts", Namespace: "authorization, host"},
			}
		})
		g.send(0, charge("/named", "k1", "Host", "one.shop.example", "X-Tenant", "7")).wants(201)
		g.send(0, charge("/named", "k2", "Host", "one.shop.example")).wants(201)
		g.send(0, charge("/hosts", "k3", "Host", "one.shop.example")).wants(201)
		g.send(0, charge("/named", "k4", "X-Tenant", strings.Repeat("7", fsm.MaxRepeatedValue+1))).wantsProblem(400, "bad-request")

		// This claim was made before the route had settle-repeat.
		o, err := g.nodes[0].Begin(t.Context(), &fsm.Command{
			Kind: fsm.Kind_CLAIM, Surface: fsm.Surface_SURFACE_GATEWAY, Level: fsm.SpellingLevel, Namespace: protocol.DefaultNamespace, Key: "old", Lease: 1000, Ttl: 60_000,
		}, 0)
		if err != nil {
			t.Fatal(err)
		}
		a := &attempt{Gateway: g.gateways[0], Key: fsm.Key{Namespace: protocol.DefaultNamespace, Key: "old"}, Record: o.Record, settings: g.gateways[0].routes[0]}
		if f := a.check(t.Context()); f.settlement != nil || !strings.Contains(f.text, "Host was not stored") {
			t.Errorf("the outcome check has found %+v", f)
		}
		if f := a.readCheck(&http.Response{StatusCode: http.StatusMovedPermanently}); !strings.Contains(f.text, "name them in settle-repeat") {
			t.Errorf("after a redirect it has found %+v", f)
		}
	})
}

func TestACancellationHasItsKeyWhereTheRequestHasIt(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) {
			c.Routes = []Route{{Path: "/charges", KeyField: "key", Cancel: new(true)}}
		})
		request, cancel := charge("/charges", "of-the-library-1"), cancelling("/charges", "of-the-library-2")
		request.body, cancel.body = `{"key":"k"}`, `{"method":"POST","path":"/charges","key":"k"}`
		g.send(0, request).wants(200)
		g.send(0, cancel).wantsProblem(409, "completed")
		g.send(0, cancelling("/charges", "k")).wantsProblem(409, "completed")
		cancel.body = `{"method":"POST","path":"/charges","key":true}`
		g.send(0, cancel).wantsProblem(400, "key-invalid")
	})
}

// restored returns a rig with the settings of the first gateway of g, whose only node is restored
// from the backup.
func (g *rig) restored(saved *bytes.Buffer) *rig {
	g.t.Helper()
	cfg, nodes := g.gateways[0].cfg, inprocess.Configs(g.t, 1)
	if _, err := backup.Restore(nodes[0].DataDir, "n1", saved); err != nil {
		g.t.Fatal(err)
	}
	node := inprocess.Start(g.t, nodes)[0]
	cfg.Cluster = node
	gateway, err := New(cfg)
	if err != nil {
		g.t.Fatal(err)
	}
	g.t.Cleanup(gateway.Close)
	server := virtual.NewServer(g.t, gateway)
	return &rig{t: g.t, nodes: []*cluster.Node{node}, gateways: []*Gateway{gateway}, servers: []*httptest.Server{server}, client: g.client}
}

func TestAfterARestoreOnlyTheServiceKnowsWhatHasRun(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := tenants(t)
		before := startRig(t, 1, func(c *Config) {
			c.Upstreams, c.Default.Cancel = service, new(true)
			ByToken := Settings{Settle: "/outcome", Unknown: []int{500}, SettleRepeat: []string{"Host", "X-Tenant"}}
			byUser := ByToken
			byUser.Namespace = "header:X-User"
			c.Routes = []Route{{Path: "/settled", Settings: byUser}, {Path: "/by-token", Settings: ByToken}}
		})
		var backup bytes.Buffer
		if err := before.nodes[0].Backup(t.Context(), &backup, nil); err != nil {
			t.Fatal(err)
		}
		tenant := []string{"Host", "shop.example", "X-Tenant", "7", "X-User", "ann"}
		before.send(0, charge("/settled", "charged", tenant...)).wants(201)
		before.send(0, charge("/plain", "charged-plain")).wants(500)

		g := before.restored(&backup)
		if a := g.send(0, cancelling("/plain", "charged-plain")).wantsProblem(409, "outcome-unknown"); !strings.Contains(a.body, "restored from a backup") {
			t.Errorf("the problem is %s", a.body)
		}
		g.send(0, cancelling("/settled", "charged", "Host", "shop.example", "X-User", "ann")).wantsProblem(409, "outcome-unknown") // which tenant?
		if a := g.send(0, cancelling("/settled", "charged", tenant...)).wantsProblem(409, "completed"); !strings.Contains(a.body, `"original_status":201`) {
			t.Errorf("the problem is %s", a.body)
		}
		g.send(0, cancelling("/by-token", "charged", tenant...)).wantsProblem(409, "outcome-unknown") // under which token?
		if m := g.nodes[0].Meta(); m.Completed+m.Unknown != 0 {
			t.Errorf("something was recorded: %v", m)
		}
		g.send(0, cancelling("/settled", "never-sent", tenant...)).wants(200)
		g.send(0, charge("/settled", "never-sent", tenant...)).wantsProblem(409, "cancelled")
	})
}
