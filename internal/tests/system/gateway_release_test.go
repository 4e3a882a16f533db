package system

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/process"
	"github.com/onced/onced/internal/tests/released"
)

// spelt is a request with an unusual spelling of the caller or the content.
type spelt struct{ name, path, host, authorization, media, body string }

const upload = "--b\r\nContent-Disposition: form-data; name=\"f\"; filename=\"a\"\r\n\r\nx\r\n--b--\r\n"

var oddlySpelt = []spelt{
	{"usual", "/orders", "", "Bearer T", "application/json", "{}"},
	{"lower-case", "/orders", "", "bearer T", "application/json", "{}"},
	{"spaces", "/orders", "", "Bearer  T", "application/json", "{}"},
	{"port", "/host", "pay.example:80", "", "application/json", "{}"},
	{"charset", "/orders", "", "Bearer T", "application/json; charset=UTF-8", "{}"},
	{"upload", "/orders", "", "bearer T", "multipart/form-data; boundary=b", upload},
	{"digits", "/content", "", "Bearer T", "application/json", `{"amount":1.000000000000000001}`},
}

func (g *gated) ask(i int, s spelt, key string) *reply {
	g.t.Helper()
	r, err := http.NewRequestWithContext(g.t.Context(), http.MethodPost, "http://"+g.addrs[i]+s.path, strings.NewReader(s.body))
	if err != nil {
		g.t.Fatal(err)
	}
	r.GetBody = nil
	r.Host = s.host
	r.Header = http.Header{"Idempotency-Key": {key}, "Content-Type": {s.media}, "Authorization": {s.authorization}}
	return g.read(g.client.Do(r))
}

// TestAnUpgradeRunsNothingTwice upgrades one node from a release. Another node, and a gateway next
// to the service, run the current version all the time. A second such gateway stays at the release.
func TestAnUpgradeRunsNothingTwice(t *testing.T) {
	released.Need(t)
	for _, r := range rollingReleases {
		t.Run(r.Version, func(t *testing.T) { upgradeGateway(t, ofRelease(r), r.Level, binary, ofRelease(r)) })
	}
}

// upgradeGateway upgrades from a release with this feature level. beside has the program of each
// gateway next to the service.
func upgradeGateway(t *testing.T, from func() (string, error), level int, beside ...func() (string, error)) {
	g := &gated{up: startUpstream(t)}
	const routes = "routes: [{path: /host, namespace: host}, {path: /content, canonical: true}]"
	g.processes = newProcesses(t, 2, g.flags(routes, "--unique", "code")...)
	for i, p := range g.nodes {
		g.addrs = append(g.addrs, freeAddr(t))
		p.Flags = []string{"--gateway-addr", g.addrs[i]}
	}
	g.binary = from
	g.start(0)
	g.binary = binary
	g.start(1)
	g.awaitReady()
	gateways := newProcesses(t, len(beside))
	for i, program := range beside {
		addr := freeAddr(t)
		g.addrs, gateways.binary = append(g.addrs, addr), program
		g.startGateway(gateways, i, addr, "--config", writeFile(t, routes))
	}
	gateways.awaitReady()
	eventually.True(t, "a link to the current node", func() bool { // commands still go to the other one, as HTTP requests
		return g.metrics(1)[`onced_http_requests_total{method="GET",route="/v1/commands",status="101"}`] > 0
	})

	answers := map[string]string{}
	retry := func() {
		t.Helper()
		for i := range g.addrs {
			for _, s := range oddlySpelt {
				for first := range g.addrs {
					key := fmt.Sprint(s.name, first)
					g.ask(i, s, key).wantsReplay(http.StatusCreated, answers[key])
				}
			}
		}
	}
	for _, s := range oddlySpelt {
		for first := range g.addrs {
			key := fmt.Sprint(s.name, first)
			answers[key] = "run 1 of " + key
			g.ask(first, s, key).wantsFirst(http.StatusCreated, answers[key])
		}
	}
	retry()
	g.mustCreate(0, "c1", `{"code":1.000000000000000001}`)
	if a, err := g.create(1, "c2", `{"code":1.000000000000000001}`); err != nil || a.status != http.StatusConflict {
		t.Errorf("a second resource with a unique value: %+v, %v", a, err)
	}
	g.call(0, "POST", "/v1/keys/lost/claim", `{"on_lapse":"block","lease":"100ms"}`)
	if got := g.level(1); got > level {
		t.Fatalf("the feature level is %d beside a release that knows %d", got, level)
	}

	g.terminate(0)
	g.start(0)
	g.awaitReady()
	eventually.True(t, "the feature level to rise", func() bool { return g.level(0) == int(fsm.FeatureLevel) && g.level(1) == int(fsm.FeatureLevel) })
	for i := range g.nodes {
		eventually.True(t, "the key that was blocked before to be listed", func() bool {
			return strings.Contains(g.call(i, "GET", "/v1/keys?state=blocked&all_namespaces=true", "").body, `"key":"lost"`)
		})
	}
	retry()
	for key := range answers {
		if hits := g.up.hits(key); len(hits) != 1 {
			t.Errorf("%s ran %d times", key, len(hits))
		}
	}
	g.agree()
}

// TestNoKeyMovesWhileSidecarsAreUpgraded upgrades three nodes of the last release one by one, and then two sidecars.
// After each step both sidecars get new requests, and the retries of all earlier ones.
func TestNoKeyMovesWhileSidecarsAreUpgraded(t *testing.T) {
	t.Parallel()
	released.Need(t)
	t.Run("named", func(t *testing.T) { upgradeSidecars(t, "--service", "shop") })
	t.Run("unnamed", func(t *testing.T) { upgradeSidecars(t) })
}

func upgradeSidecars(t *testing.T, flags ...string) {
	const routes = "routes: [{path: /charges, preset: payment}, {path: /hooks, preset: webhook}]"
	const jwtOfAnn = "Bearer e30.eyJzdWIiOiJhbm4ifQ." // {"sub":"ann"}
	kinds := []struct{ path, token, renewed string }{
		{"/orders", "", ""},
		{"/orders", "Bearer one", ""},
		{"/orders", jwtOfAnn + "one", jwtOfAnn + "two"},
		{"/orders?item=b&item=a", jwtOfAnn + "one", jwtOfAnn + "two"},
		{"/charges", "Bearer one", "Bearer two"},
		{"/charges?item=b&item=a", "Bearer one", "Bearer two"},
		{"/hooks", "", ""},
		{"/hooks?to=b&to=a", "", ""},
	}
	last := ofRelease(released.Last())
	g := &gated{processes: startRelease(t, last), up: startUpstream(t), addrs: []string{freeAddr(t), freeAddr(t)}}
	sidecars := newProcesses(t, len(g.addrs))
	startSidecar := func(i int, program func() (string, error)) {
		sidecars.binary = program
		// The lease is long, so that no claim expires on a slow machine.
		g.startGateway(sidecars, i, g.addrs[i], append([]string{"--config", writeFile(t, routes), "--gateway-lease", "1m"}, flags...)...)
		sidecars.awaitReady()
	}
	send := func(i int, path, key, token string) *reply {
		return g.ask(i, spelt{path: path, authorization: token, media: "application/json", body: `{"b": 1, "a": 2}`}, key)
	}

	var keys []string // key n is of kinds[n%len(kinds)]
	sendAndRetry := func() {
		for i := range g.addrs {
			for _, kind := range kinds {
				key := fmt.Sprint(randomKey, "-", len(keys))
				keys = append(keys, key)
				send(i, kind.path, key, kind.token).wantsFirst(http.StatusCreated, "run 1 of "+key)
			}
		}
		for n, key := range keys {
			kind := kinds[n%len(kinds)]
			for i := range g.addrs {
				send(i, kind.path, key, kind.token).wantsReplay(http.StatusCreated, "run 1 of "+key)
				if kind.renewed != "" {
					send(i, kind.path, key, kind.renewed).wantsProblem(http.StatusConflict, "credential-changed")
				}
			}
		}
	}

	for i := range g.addrs {
		startSidecar(i, last)
	}
	sendAndRetry()
	for i := range g.nodes {
		g.client.CloseIdleConnections() // a node that stops waits for a connection that was never used
		g.replace(i, binary)
		sendAndRetry()
	}
	for i := range g.addrs {
		sidecars.mustTerminate(i)
		startSidecar(i, binary)
		sendAndRetry()
	}
	if hits := len(g.up.hits("")); hits != len(keys) {
		t.Errorf("the service ran %d requests for %d keys", hits, len(keys))
	}
}

// TestAnUpgradeOfAServiceRunsNothingTwice has instances of a service with the Go middleware of
// each release, and the current one. That of 0.1.0 only gets original requests: it knows one spelling.
func TestAnUpgradeOfAServiceRunsNothingTwice(t *testing.T) {
	released.Need(t)
	source, err := filepath.Abs("testdata/service/main.go")
	if err != nil {
		t.Fatal(err)
	}
	binaries := []string{built(t, process.Program("service", "build", ".", source))}
	for _, release := range slices.Backward(released.All) {
		before, err := release.Build(source)
		if err != nil {
			t.Fatal(err)
		}
		binaries = append(binaries, before)
	}
	g := &gated{processes: startProcesses(t, 1)}
	for _, binary := range binaries {
		instance := exec.Command(binary, "http://"+g.nodes[0].HTTP)
		p := &process.Process{}
		p.EndWith(t, instance.Path)
		g.addrs = append(g.addrs, startListening(t, p, instance))
	}
	of010 := len(binaries) - 1
	for _, s := range oddlySpelt {
		for first := range g.addrs {
			key := fmt.Sprint(s.name, first)
			ran := g.ask(first, s, key)
			ran.wantsFirst(http.StatusCreated, ran.body)
			for i := range of010 {
				g.ask(i, s, key).wants(http.StatusCreated, ran.body)
			}
		}
	}
}

// level returns the feature level that node i knows.
func (c *processes) level(i int) (level int) {
	c.t.Helper()
	var s struct {
		Level int `json:"feature_level"`
	}
	if _, body, err := c.get(i, "/v1/cluster"); err != nil || json.Unmarshal(body, &s) != nil {
		return 0
	}
	return s.Level
}
