package system

import (
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/released"
)

// release010 is release 0.1.0 with small generations. It keeps most of them in files that the
// current version no longer writes.
var release010 = ofRelease(released.Named("0.1.0"), "smallgenerations")

var release020, release030 = ofRelease(released.Named("0.2.0")), ofRelease(released.V030)

// release040 has small generations, so that a few keys give it index files.
var release040 = ofRelease(released.V040, "smallgenerations")

var release050, release060, release0100 = ofRelease(released.V050), ofRelease(released.V060), ofRelease(released.V0100)

// releaseBuilds has the results of ofRelease, so that parallel tests build each binary once.
var releaseBuilds sync.Map

// ofRelease returns a function that builds the release's binary on its first call, and returns its path.
func ofRelease(r released.Release, tags ...string) func() (string, error) {
	build, _ := releaseBuilds.LoadOrStore(fmt.Sprint(r.Version, tags), sync.OnceValues(func() (string, error) { return r.Build("./cmd/onced", tags...) }))
	return build.(func() (string, error))
}

// rollingReleases are the releases that can run beside the current version.
var rollingReleases = released.Since("0.6.0")

// eachRelease runs test for each of rollingReleases.
func eachRelease(t *testing.T, test func(t *testing.T, release func() (string, error))) {
	for _, r := range rollingReleases {
		t.Run(r.Version, func(t *testing.T) { test(t, ofRelease(r)) })
	}
}

// startRelease starts three nodes of a release.
func startRelease(t *testing.T, release func() (string, error), flags ...string) *processes {
	t.Helper()
	c := newProcesses(t, 3, flags...)
	c.binary = release
	c.client = &http.Client{Timeout: client.Timeout, Transport: &http.Transport{}} // replaceUnderLoad closes its connections
	for i := range c.nodes {
		c.start(i)
	}
	c.awaitReady()
	return c
}

// mustTerminate stops node i, which must exit with status 0.
func (c *processes) mustTerminate(i int) {
	c.t.Helper()
	if status := c.terminate(i); status != 0 {
		c.t.Fatalf("exit status %d", status)
	}
}

// replace starts node i with another program. It first stops the node if that is up.
func (c *processes) replace(i int, binary func() (string, error)) {
	c.t.Helper()
	if c.nodes[i].Up() {
		c.mustTerminate(i)
	}
	c.binary = binary
	c.start(i)
	c.awaitReady()
}

// lag stops node i until the others' log no longer reaches back to its last entry. Then it starts
// the node with another program, and the leader must send it a snapshot.
func (c *processes) lag(i int, binary func() (string, error)) {
	c.t.Helper()
	c.mustTerminate(i)
	others := c.others(i)
	// Once the others have applied a new entry, they are past the last one of node i.
	c.mustCreate(others[0], unlike(20), `1`)
	c.agree()
	at := c.metrics(others[0])["onced_applied_index"]
	// Any of them may lead when node i returns.
	hasTheEntries := func(other int) bool { return c.metrics(other)["onced_log_first_index"] <= at }
	for slices.ContainsFunc(others, hasTheEntries) {
		for n := range 20 {
			c.mustCreate(others[n%len(others)], unlike(20), `1`)
		}
	}
	c.replace(i, binary)
	eventually.True(c.t, c.nodes[i].ID+" to install a snapshot", func() bool { return c.metrics(i)["onced_snapshot_installs"] > 0 })
}

// leads makes node i the leader.
func (c *processes) leads(i int) {
	c.t.Helper()
	eventually.True(c.t, c.nodes[i].ID+" to lead", func() bool {
		if leader := c.leader(); leader != i {
			c.call(leader, "POST", "/v1/cluster/transfer", `{"to":"`+c.nodes[i].ID+`"}`)
		}
		return c.leaderOf(i) == i
	})
}

// TestSnapshotsGoBetweenTheReleaseAndToday upgrades a cluster whose log is very short. One node is
// downgraded in between.
func TestSnapshotsGoBetweenTheReleaseAndToday(t *testing.T) {
	t.Parallel()
	released.Need(t)
	eachRelease(t, exchangeSnapshots)
}

func exchangeSnapshots(t *testing.T, release func() (string, error)) {
	c := startRelease(t, release, "--trailing-entries", "16", "--snapshot-entries", "32", "--snapshot-interval", "1s")
	k := c.createSome(200, 300, 0, 1, 2)
	c.leads(2)
	c.lag(0, smallGenerations)
	c.agree()
	c.leads(0)
	c.lag(1, release)
	c.agree()
	c.replace(0, release) // the release reads what the current version stored
	c.agree()
	k.stand(c, 0)
	c.replace(0, smallGenerations)
	c.lag(2, smallGenerations)
	c.lag(1, smallGenerations)
	c.agree()
	k.stand(c, 0, 1, 2)
}

// TestAClusterOfAReleaseIsUpgradedUnderLoad upgrades one node after another.
func TestAClusterOfAReleaseIsUpgradedUnderLoad(t *testing.T) {
	t.Parallel()
	released.Need(t)
	for _, r := range rollingReleases {
		t.Run(r.Version, func(t *testing.T) { upgradeAsDeployed(t, ofRelease(r)) })
	}
}

// upgradeAsDeployed upgrades the setup of deploy/: nodes with TLS, and gateways next to the service
// that have a token. One gateway runs the current version all the time. The other runs the release,
// and is upgraded last.
func upgradeAsDeployed(t *testing.T, release func() (string, error)) {
	c := startTokenCluster(t, release, release, release)
	trusted := writeFile(t, outputOf(t, release, "cert", "ca", c.file))
	token := writeFile(t, outputOf(t, release, "token", "create", "orders", "--role", "gateway", "--tls", c.file, "--addr", c.nodes[0].HTTP))
	g, gateways := &gated{processes: c.processes, up: startUpstream(t), addrs: []string{freeAddr(t), freeAddr(t)}}, newProcesses(t, 2)
	startGateway := func(i int, program func() (string, error)) {
		gateways.binary = program
		// The lease is long, so that no claim expires on a slow machine.
		g.startGateway(gateways, i, g.addrs[i], shortKeys, "--service", "orders", "--tls", trusted, "--token-file", token, "--gateway-lease", "1m")
		gateways.awaitReady()
	}
	startGateway(0, release)
	startGateway(1, binary)

	// sendAndRetry sends a new key to each gateway. Then it retries all keys so far at both.
	var keys []string
	sendAndRetry := func() {
		for i := range g.addrs {
			key := fmt.Sprint("key-", len(keys))
			keys = append(keys, key)
			g.send(i, "/answers", key).wantsFirst(http.StatusCreated, "run 1 of "+key)
		}
		for _, key := range keys {
			for i := range g.addrs {
				g.send(i, "/answers", key).wantsReplay(http.StatusCreated, "run 1 of "+key)
			}
		}
	}
	sendAndRetry()
	load := g.post(4)
	endLoad := sync.OnceFunc(func() { g.endPosts(load) })
	defer endLoad()
	c.replaceUnderLoad(smallGenerations, sendAndRetry)
	for i := range c.nodes {
		eventually.True(t, "the feature level to rise", func() bool { return c.level(i) == int(fsm.FeatureLevel) })
	}
	sendAndRetry()
	endLoad()

	gateways.mustTerminate(0)
	startGateway(0, binary)
	sendAndRetry()
	for _, key := range load.answered {
		g.send(0, "/takes/50ms", key).wantsReplay(http.StatusCreated, "run 1 of "+key)
	}
	if hits, want := len(g.up.hits("")), len(keys)+len(load.answered); hits != want {
		t.Errorf("the service ran %d requests for %d keys", hits, want)
	}
	c.agree()
}

// replaceUnderLoad restarts one node after another with a program, and calls check after each.
func (c *processes) replaceUnderLoad(program func() (string, error), check func()) {
	// Build first. Otherwise the load runs during the build, and all its keys must be retried.
	built(c.t, program)
	k := c.createSome(200, 300, 0, 1, 2)
	for i := range c.nodes {
		// A node that stops waits 5 s for a connection that was opened and never used.
		c.client.CloseIdleConnections()
		under := c.load(2, c.others(i)...)
		under.awaitMore(50)
		c.replace(i, program)
		under.awaitMore(50)
		under.end()
		under.noFailures()
		defer under.allStand()
		check()
	}
	k.stand(c, 0, 1, 2)
}

// TestBackupsGoBetweenTheReleaseAndToday restores a backup of each version with the other one. That
// works as long as a node runs the release: after that, the feature level is too high for it.
func TestBackupsGoBetweenTheReleaseAndToday(t *testing.T) {
	t.Parallel()
	released.Need(t)
	eachRelease(t, exchangeBackups)
}

func exchangeBackups(t *testing.T, release func() (string, error)) {
	for name, way := range map[string]struct{ from, to func() (string, error) }{
		"from the release": {release, smallGenerations}, "to the release": {smallGenerations, release},
	} {
		t.Run(name, func(t *testing.T) {
			source := newProcesses(t, 2)
			source.binary = release
			source.start(1)
			source.binary = way.from
			source.start(0)
			source.awaitReady()
			k := source.createSome(200, 300, 0)
			file := filepath.Join(t.TempDir(), "backup")
			outputOf(t, way.from, "backup", "--addr", source.nodes[0].HTTP, file)
			restored := newProcesses(t, 1)
			restored.binary = way.to
			outputOf(t, way.to, "restore", "--node-id", "n1", "--data-dir", restored.nodes[0].Dir, file)
			restored.start(0)
			restored.awaitReady()
			k.stand(restored, 0)
		})
	}
}
