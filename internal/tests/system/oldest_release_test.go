package system

import (
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/released"
)

const stopAllNodes = "stop all nodes, and start them all with this release"

func (c *processes) awaitLog(i int, text string) {
	c.t.Helper()
	eventually.True(c.t, "the log to say: "+text, func() bool { return strings.Contains(c.nodes[i].Log.String(), text) })
}

// TestTheOldestReleasesAreUpgradedAllAtOnce first upgrades only one of two nodes, which must not serve.
func TestTheOldestReleasesAreUpgradedAllAtOnce(t *testing.T) {
	t.Parallel()
	released.Need(t)
	t.Run("0.1.0", func(t *testing.T) { upgradeAllAtOnce(t, release010, false) }) // it has no `onced gateway`
	t.Run("0.2.0", func(t *testing.T) { upgradeAllAtOnce(t, release020, true) })
	t.Run("0.3.0", func(t *testing.T) { upgradeAllAtOnce(t, release030, true) })
	t.Run("0.4.0", func(t *testing.T) { upgradeAllAtOnce(t, release040, false) }) // the nodes still serve the sidecars of these two
	t.Run("0.5.0", func(t *testing.T) { upgradeAllAtOnce(t, release050, false) })
}

func upgradeAllAtOnce(t *testing.T, release func() (string, error), refusesSidecar bool) {
	const routes = "routes: [{path: /host, namespace: host}, {path: /content, canonical: true}]"
	const upgraded, newSidecar, oldSidecar = 1, 2, 3 // in g.addrs, which begins with the gateways of the nodes
	g := &gated{up: startUpstream(t), addrs: []string{freeAddr(t), freeAddr(t), freeAddr(t), freeAddr(t)}}
	g.processes = newProcesses(t, 2, g.flags(routes, "--unique", "code")...)
	g.binary = release
	for i, p := range g.nodes {
		p.Flags = []string{"--gateway-addr", g.addrs[i]}
		g.start(i)
	}
	g.awaitReady()
	sidecars := newProcesses(t, 2)
	g.startGateway(sidecars, 0, g.addrs[newSidecar], "--config", writeFile(t, routes))
	if refusesSidecar {
		sidecars.binary = release
		g.startGateway(sidecars, 1, g.addrs[oldSidecar], "--config", writeFile(t, routes), "--request-timeout", "1s")
		eventually.True(t, "the old gateway", func() bool { return sidecars.ready(1) })
	}
	for _, s := range oddlySpelt {
		g.ask(0, s, s.name).wantsFirst(http.StatusCreated, "run 1 of "+s.name)
	}
	k := g.createSome(100, 300, 0, 1)
	g.mustCreate(0, "c1", `{"code":7}`)
	g.call(0, "POST", "/v1/keys/lost/claim", `{"on_lapse":"block","lease":"100ms"}`)
	sidecars.awaitLog(0, "upgrade the nodes first")

	backup, restored := filepath.Join(t.TempDir(), "backup"), newProcesses(t, 1)
	outputOf(t, release, "backup", "--addr", g.nodes[0].HTTP, backup)
	outputOf(t, binary, "restore", "--node-id", "n1", "--data-dir", restored.nodes[0].Dir, backup)
	restored.start(0)
	restored.awaitReady()
	k.stand(restored, 0)

	g.mustTerminate(upgraded)
	g.binary = binary
	g.start(upgraded)
	g.awaitLog(upgraded, stopAllNodes)
	for _, key := range []string{"usual", "refused"} { // a retry, and a new key
		if a := g.ask(upgraded, oddlySpelt[0], key); !a.is(http.StatusServiceUnavailable, "unavailable") {
			t.Errorf("beside the old node, %s gets %d %s, %v", key, a.status, a.body, a.err)
		}
	}
	if a, err := g.create(upgraded, "refused", "1"); err != nil || a.status != http.StatusServiceUnavailable || !strings.Contains(a.body, stopAllNodes) {
		t.Errorf("beside the old node, a create gets %+v, %v", a, err)
	}
	if g.ready(upgraded) || sidecars.ready(0) {
		t.Error("the new node or the new gateway is ready beside the old node")
	}

	g.mustTerminate(0)
	g.start(0)
	g.awaitReady()
	eventually.True(t, "the new gateway", func() bool { return sidecars.ready(0) })
	for i := range newSidecar + 1 {
		for _, s := range oddlySpelt {
			g.ask(i, s, s.name).wantsReplay(http.StatusCreated, "run 1 of "+s.name)
		}
	}
	k.stand(g.processes, 0, 1)
	if a, err := g.create(1, "c2", `{"code":7}`); err != nil || a.status != http.StatusConflict {
		t.Errorf("a second resource with a unique value: %+v, %v", a, err)
	}
	eventually.True(t, "the key that was blocked before to be listed", func() bool {
		return strings.Contains(g.call(0, "GET", "/v1/keys?state=blocked&all_namespaces=true", "").body, `"key":"lost"`)
	})
	if refusesSidecar {
		sidecars.awaitLog(1, "upgrade the gateway")
		g.ask(oldSidecar, oddlySpelt[0], "refused").wantsProblem(http.StatusServiceUnavailable, "unavailable")
	}
	if hits := g.up.hits(""); len(hits) != len(oddlySpelt) {
		t.Errorf("the service got %v", hits)
	}
	g.agree()
}

func TestALostNodeOfAnOldReleaseCanBeRemovedAfterTheUpgrade(t *testing.T) {
	t.Parallel()
	released.Need(t)
	c := startRelease(t, release030)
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
