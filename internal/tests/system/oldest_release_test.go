package system

import (
	"encoding/json"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/process"
	"github.com/onced/onced/internal/tests/released"
)

const stopAllNodes = "stop all nodes, and start them all with this release"

func (c *processes) awaitLog(i int, text string) {
	c.t.Helper()
	eventually.True(c.t, "the log to say: "+text, func() bool { return strings.Contains(c.nodes[i].Log.String(), text) })
}

// TestAClusterOfEachDataFormatIsUpgradedAllAtOnce stops a cluster that clients have used in every way: by creates, the Key API,
// a built-in gateway and the Go middleware. Then the current programs get their retries.
func TestAClusterOfEachDataFormatIsUpgradedAllAtOnce(t *testing.T) {
	t.Parallel()
	released.Need(t)
	for _, r := range released.Milestones() {
		t.Run(r.Version, func(t *testing.T) { upgradeAllAtOnce(t, r) })
	}
}

func upgradeAllAtOnce(t *testing.T, r released.Release) {
	const routes = "routes: [{path: /host, namespace: host}, {path: /content, canonical: true}]"
	const sidecar, service = 2, 3 // in g.addrs, which begins with the gateways of the nodes
	g := &gated{up: startUpstream(t), addrs: []string{freeAddr(t), freeAddr(t), freeAddr(t), ""}}
	g.processes = newProcesses(t, 2, g.flags(routes, byAuthorization, "--unique", "email")...)
	g.binary = ofRelease(r)
	for i, p := range g.nodes {
		p.Flags = []string{"--gateway-addr", g.addrs[i]}
		g.start(i)
	}
	g.awaitReady()
	g.awaitLevel(r.Level)
	source, err := filepath.Abs("testdata/service/main.go")
	if err != nil {
		t.Fatal(err)
	}
	startService := func(program func() (string, error)) *process.Process {
		p, instance := &process.Process{}, exec.Command(built(t, program), "http://"+g.nodes[0].HTTP)
		p.EndWith(t, instance.Path)
		g.addrs[service] = startListening(t, p, instance)
		return p
	}
	oldService := startService(func() (string, error) { return r.Build(source) })

	ofService := map[string]string{} // its responses, by key. Each names the process that ran it.
	for _, s := range oddlySpelt {
		g.ask(0, s, s.name).wantsFirst(http.StatusCreated, "run 1 of "+s.name)
		ran := g.ask(service, s, "service-"+s.name)
		ran.wantsFirst(http.StatusCreated, ran.body)
		ofService["service-"+s.name] = ran.body
	}
	k, users := g.createSome(100, 300, 0, 1), kept{}
	for n := range 6 {
		g.signUp(n%2, users)
	}
	g.call(0, "POST", "/v1/keys/lost/claim", `{"on_lapse":"block","lease":"100ms"}`)
	oldService.Kill()

	g.mustTerminate(1)
	g.binary = binary
	if r.Level < int(fsm.OldestLevel) {
		g.refusesBesideOldNode(1)
		g.mustTerminate(1)
	}
	g.mustTerminate(0)
	g.start(0)
	g.start(1)
	g.awaitReady()
	sidecars := newProcesses(t, 1)
	g.startGateway(sidecars, 0, g.addrs[sidecar], byAuthorization, "--config", writeFile(t, routes))
	sidecars.awaitReady()
	startService(process.Program("service", "build", ".", source))

	for _, s := range oddlySpelt {
		for i := range sidecar + 1 {
			g.ask(i, s, s.name).wantsReplay(http.StatusCreated, "run 1 of "+s.name)
		}
		g.ask(service, s, "service-"+s.name).wants(http.StatusCreated, ofService["service-"+s.name])
	}
	if hits := g.up.hits(""); len(hits) != len(oddlySpelt) {
		t.Errorf("the upstream got %v", hits)
	}
	k.stand(g.processes, 0, 1)
	eventually.True(t, "the key that was blocked before to be listed", func() bool {
		return strings.Contains(g.call(0, "GET", "/v1/keys?state=blocked&all_namespaces=true", "").body, `"key":"lost"`)
	})
	users.areUnique(g.processes, 1)
	g.deletesAndCreatesAgain(users)
	g.agree()
}

// refusesBesideOldNode starts node i, as an operator does who tries a rolling upgrade. The node must name the right step.
func (g *gated) refusesBesideOldNode(i int) {
	g.t.Helper()
	g.start(i)
	g.awaitLog(i, stopAllNodes)
	for _, key := range []string{"usual", "refused"} { // a retry, and a new key
		if a := g.ask(i, oddlySpelt[0], key); !a.is(http.StatusServiceUnavailable, "unavailable") {
			g.t.Errorf("beside the old node, %s gets %d %s, %v", key, a.status, a.body, a.err)
		}
	}
	if a, err := g.create(i, "refused", "1"); err != nil || a.status != http.StatusServiceUnavailable || !strings.Contains(a.body, stopAllNodes) {
		g.t.Errorf("beside the old node, a create gets %+v, %v", a, err)
	}
	if g.ready(i) {
		g.t.Error("the new node is ready beside the old node")
	}
}

// deletesAndCreatesAgain checks that deleting each resource frees its unique value, and keeps its key.
func (c *processes) deletesAndCreatesAgain(users kept) {
	c.t.Helper()
	for key, was := range users {
		if a := c.call(0, "DELETE", was.path(c.t), ""); a.status != http.StatusNoContent {
			c.t.Fatalf("a delete of %s gets %+v", key, a)
		}
		c.mustCreate(1, "successor-of-"+key, was.data)
	}
	c.kill(0)
	c.replace(0, c.binary) // it applies the deletes again
	users.stand(c, 0, 1)
	for key, was := range users {
		if a := c.call(0, "GET", was.path(c.t), ""); a.status != http.StatusNotFound {
			c.t.Errorf("the deleted resource of %s gets %+v", key, a)
		}
	}
}

// path returns the path of the resource that was created.
func (was told) path(t testing.TB) string {
	t.Helper()
	var resource struct{ ID string }
	if err := json.Unmarshal([]byte(was.first.body), &resource); err != nil {
		t.Fatal(err)
	}
	return "/resources/" + resource.ID
}

func TestALostNodeOfAnOldReleaseCanBeRemovedAfterTheUpgrade(t *testing.T) {
	t.Parallel()
	released.Need(t)
	c := newProcesses(t, 3)
	c.binary = ofRelease(released.Named("0.3.0"))
	for i := range c.nodes {
		c.start(i)
	}
	c.awaitReady()
	k := c.createSome(20, 30, 0, 1, 2)
	for i := range c.nodes {
		c.kill(i)
	}
	c.binary = binary
	c.start(0)
	c.start(1)
	c.awaitLog(0, stopAllNodes)
	c.awaitLog(1, stopAllNodes)
	c.must("node", "remove", "n3")
	eventually.True(t, "the others to serve", func() bool { return c.ready(0) && c.ready(1) })
	k.stand(c, 0, 1)
}
