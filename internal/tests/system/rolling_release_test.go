package system

import (
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/released"
)

// TestARollingUpgradeFromTheLastRelease upgrades the setup of deploy/: three nodes with TLS, and two sidecars with a token.
// After each step, every node and sidecar gets new requests, and the retries of all earlier ones.
func TestARollingUpgradeFromTheLastRelease(t *testing.T) {
	t.Parallel()
	released.Need(t)
	t.Run("a named service", func(t *testing.T) { upgradeOneByOne(t, "--service", "shop") })
	t.Run("an unnamed service", func(t *testing.T) { upgradeOneByOne(t) })
	t.Run("nodes that differ in --unique", upgradeWithDifferingFlags)
}

// upgradeWithDifferingFlags has a node without the flag, which has stored a duplicate, and one with a name that
// the new release would refuse if it were not in use.
func upgradeWithDifferingFlags(t *testing.T) {
	flags := [][]string{nil, {"--unique", "email"}, {"--unique", "email,user[name]"}}
	c := newProcesses(t, 3)
	built(t, smallGenerations)
	c.binary = ofRelease(released.Named("0.18.0")) // the last release in which each node enforces only its own flag
	for i := range c.nodes {
		c.extra = flags[i]
		c.start(i)
	}
	c.awaitReady()
	users := kept{}
	for i := range c.nodes {
		c.signUp(i, users)
	}
	c.mustCreate(0, "duplicate", users["user-1"].data)
	users["literal"] = told{`{"user[name]":"ann"}`, c.mustCreate(2, "literal", `{"user[name]":"ann"}`)}

	for i := range c.nodes {
		c.client.CloseIdleConnections()
		under := c.load(2, c.others(i)...)
		under.awaitMore(50)
		c.extra = flags[i]
		c.replace(i, smallGenerations)
		if i == len(c.nodes)-1 { // the load also covers the change of level, and the builds
			c.awaitLevel(int(fsm.FeatureLevel))
			c.must("unique", "add", "email")
			c.must("unique", "add", "user[name]")
		}
		under.awaitMore(50)
		under.end()
		under.noFailures()
		under.allStand()
		for key, response := range under.acked {
			users[key] = told{loadData(key), response}
		}
	}
	users.areUnique(c, 0)
	if listed := c.must("unique", "duplicates", "email"); strings.Count(listed, "duplicate_of") != 1 {
		t.Errorf("the duplicates are %s", listed)
	}
	c.agree()
}

func upgradeOneByOne(t *testing.T, sidecarFlags ...string) {
	last, today := ofRelease(released.Last()), smallGenerations
	built(t, today)
	file := filepath.Join(t.TempDir(), "onced.pem")
	outputOf(t, last, "cert", "init", file)
	nodeFlags := []string{"--tls", file, "--unique", "email"}
	shortLog := []string{"--trailing-entries", "16", "--snapshot-entries", "32", "--snapshot-interval", "1s"}
	c := newProcesses(t, 3, slices.Concat(nodeFlags, shortLog)...)
	c.speakTLS(file)
	c.binary = last
	for i := range c.nodes {
		c.start(i)
	}
	c.awaitReady()
	c.awaitLevel(released.Last().Level)

	u := &upgrade{gated: &gated{processes: c, up: startUpstream(t), addrs: []string{freeAddr(t), freeAddr(t)}}, users: kept{}}
	sidecars := newProcesses(t, len(u.addrs))
	// The lease is long, so that no claim expires on a slow machine.
	sidecarFlags = append(sidecarFlags, "--config", writeFile(t, upgradedRoutes), "--gateway-lease", "1m", byAuthorization,
		"--tls", writeFile(t, outputOf(t, last, "cert", "ca", file)),
		"--token-file", writeFile(t, outputOf(t, last, "token", "create", "sidecars", "--role", "gateway", "--tls", file, "--addr", c.nodes[0].HTTP)))
	startSidecar := func(i int, program func() (string, error)) {
		sidecars.binary = program
		u.startGateway(sidecars, i, u.addrs[i], sidecarFlags...)
	}
	for i := range u.addrs {
		startSidecar(i, last)
	}
	sidecars.awaitReady()
	u.sendAndRetry()

	// A trial: one node is upgraded, and rolled back. Each version installs a snapshot of the other.
	c.leads(2)
	c.lag(0, today)
	u.sendAndRetry()
	c.leads(0)
	c.lag(1, last)
	c.replace(0, last)
	u.sendAndRetry()
	c.agree()

	c.extra = nodeFlags
	load := u.post(4)
	endLoad := sync.OnceFunc(func() { u.endPosts(load) })
	defer endLoad()
	c.replaceUnderLoad(today, u.sendAndRetry)
	c.awaitLevel(int(fsm.FeatureLevel))
	u.sendAndRetry()
	endLoad()

	for i := range u.addrs {
		sidecars.mustTerminate(i)
		startSidecar(i, today)
		sidecars.awaitReady()
		u.sendAndRetry()
	}
	for _, key := range load.succeeded {
		u.send(0, "/takes/50ms", key).wantsReplay(http.StatusCreated, "run 1 of "+key)
	}
	if hits, want := len(u.up.hits("")), len(u.keys)+len(load.succeeded); hits != want {
		t.Errorf("the service ran %d requests for %d keys", hits, want)
	}
	c.agree()
}

const upgradedRoutes = `routes: [{path: /charges, preset: payment}, {path: /hooks, preset: webhook}, {path: /takes/50ms, namespace: optional-authorization}]`

const jwtOfAnn = "Bearer e30.eyJzdWIiOiJhbm4ifQ." // {"sub":"ann"}

// upgradedRequests have each way in which a sidecar chooses a key scope and a fingerprint.
var upgradedRequests = []struct{ path, token, renewed string }{
	{"/orders", "Bearer one", "Bearer two"},
	{"/orders", jwtOfAnn + "one", jwtOfAnn + "two"},
	{"/orders?item=b&item=a", jwtOfAnn + "one", jwtOfAnn + "two"},
	{"/charges", "Bearer one", "Bearer two"},
	{"/charges?item=b&item=a", "Bearer one", "Bearer two"},
	{"/hooks", "", ""},
	{"/hooks?to=b&to=a", "", ""},
}

// upgrade remembers what clients have sent during a rolling upgrade.
type upgrade struct {
	*gated
	keys  []string // key n is of upgradedRequests[n%len(upgradedRequests)]
	users kept     // resources with a unique email
}

func (u *upgrade) sendAndRetry() {
	send := func(i int, path, key, token string) *reply {
		return u.ask(i, spelt{path: path, authorization: token, media: "application/json", body: `{"b": 1, "a": 2}`}, key)
	}
	for i := range u.addrs {
		for _, r := range upgradedRequests {
			key := fmt.Sprint(randomKey, "-", len(u.keys))
			u.keys = append(u.keys, key)
			send(i, r.path, key, r.token).wantsFirst(http.StatusCreated, "run 1 of "+key)
		}
	}
	for n, key := range u.keys {
		r := upgradedRequests[n%len(upgradedRequests)]
		for i := range u.addrs {
			send(i, r.path, key, r.token).wantsReplay(http.StatusCreated, "run 1 of "+key)
			if r.renewed != "" {
				send(i, r.path, key, r.renewed).wantsProblem(http.StatusConflict, "credential-changed")
			}
		}
	}
	for i := range u.nodes {
		u.signUp(i, u.users)
	}
	u.users.stand(u.processes, 0, 1, 2)
	for i := range u.nodes {
		u.users.areUnique(u.processes, i)
	}
}
