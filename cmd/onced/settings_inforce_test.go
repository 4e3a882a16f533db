package main

import (
	"cmp"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/gateway"
	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/gateway/identity"
	"github.com/onced/onced/internal/configcheck"
	"github.com/onced/onced/internal/logging"
	"github.com/onced/onced/internal/tests/loopback"
)

// routesInForce returns the routes as gateway.New builds them. The last is the default route.
func routesInForce(c *gatewayCmd) []*identity.Route {
	return identity.NewRouter(c.Service, c.gatewayRoutes(), c.Default.WithDefaults(gateway.Defaults.Default)).Routes
}

// TestEveryWrittenValueIsInForceOrReported writes each setting at the top level and on routes, with each
// preset at either place. It tries the default too, as that looks like a value that nobody wrote.
func TestEveryWrittenValueIsInForceOrReported(t *testing.T) {
	t.Parallel()
	presets := []string{"off", "payment", "webhook", "acp", "ucp"}
	more := map[string][]string{"on-lapse": {"retry"}, "key": {"off"}, "cancel": {"true"}}
	bare, reports := byDefault(t), 0
	for _, s := range routeFlags() {
		name, flag := s.flag.Name, bare.find("gateway-"+s.flag.Name)
		if flag == nil || name == "preset" { // only routes have path and methods
			continue
		}
		for _, value := range slices.Compact(append(more[name], asYAML(flag), inYAML(samples[flag.Name][0]))) {
			for _, topPreset := range presets {
				file := fmt.Sprintf("preset: %s\ngateway-%s: %s\nroutes:\n", topPreset, name, value)
				for i, preset := range append([]string{""}, presets...) {
					if preset != "" && topPreset != "off" && preset != topPreset { // such a gateway does not start
						continue
					} else if preset != "" {
						preset = ", preset: " + preset
					}
					file += fmt.Sprintf("- {path: /inherits%d%s}\n- {path: /states%[1]d%[2]s, %s: %s}\n", i, preset, name, value)
				}
				c := parseGateway(t, ofAGateway+file)
				written, said := s.text(&gateway.Route{Settings: c.Default}), fmt.Sprint(c.notInForce())
				for _, rt := range routesInForce(c) {
					lost, report := s.text(&rt.Route) != written, fmt.Sprintf("route %s: %s ", rt.Path, name)
					switch { // where the gateway does not simply use the field
					case name == "caller-url":
						lost = lost || rt.CallerURL != "" && !rt.Scope.Has(config.CallerNamespace)
					case name == "canonical":
						lost = lost || written == "false" && len(rt.Ignore) > 0
					case name == "key" && value == "off":
						lost, report = !lost && strings.HasPrefix(rt.Path, "/inherits"), "route "+rt.Path+": it inherits key off"
					}
					if lost {
						reports++
					}
					if lost != strings.Contains(said, report) {
						t.Errorf("route %s has %s: %s by\n%sand the warnings are %s", rt.Path, name, s.text(&rt.Route), file, said)
					}
				}
			}
		}
	}
	if reports == 0 {
		t.Error("no value was replaced")
	}
}

// warnedAtStart returns what a gateway or node logs about its settings, and fails if it would not start.
func warnedAtStart(t *testing.T, c *sharedFlags, all configcheck.Errors) string {
	t.Helper()
	var log strings.Builder
	warnings, err := c.splitErrors(all)
	if err != nil {
		t.Fatal(err)
	}
	c.logWarnings(logging.New(&log, c.LogFormat, c.LogLevel), warnings)
	return log.String()
}

// In each file, [[before|after]] marks the change that the warning asks for.
func TestAWarningAboutALineEndsWithItsRemedy(t *testing.T) {
	for file, want := range map[string]string{
		"wait: 5s\nroutes: [{path: /a, preset: payment[[|, wait: 30s]]}]":                                  "route /a: wait 5s does not apply, as the route has wait 30s (preset payment): set wait on the route, to 5s, or to 30s to change nothing",
		"cancel: false\nroutes: [{path: /a, preset: payment, caller-url: /me[[|, cancel: false]]}]":        "the route has cancel true (preset payment)",
		"caller-url: /me\ncaller-id: id\nroutes: [{path: /a, preset: acp[[|, namespace: 'caller,path']]}]": "caller-url /me does not apply, as the route has namespace",
		"key: off\nroutes: [{path: /a, preset: payment}, {path: /b[[|, key: off]]}]":                       "route /b: it inherits key off",
		"routes: [{path: /a, on-lapse: retry, lease: [[5s|6s]]}]":                                          "lease 15s (follows from on-lapse retry): write another value, such as 6s",
		"preset: webhook\nttl: [[24h|24h0m1s]]":                                                            "ttl 96h (follows from preset webhook): write another value, such as 24h0m1s",
		"preset: payment\nwait: [[0s|1s]]":                                                                 "route default: wait 0s does not apply",
		"routes: [{path: /a, ignore: [at], canonical: [[false|true]]}]":                                    "(follows from ignore [at]): write true",
		"routes: [{path: /a, not-recorded: '4xx[[,408|]]'}]":                                               "write [4xx]",
		"[[preset: payment|]]\nroutes: [{path: /a, on-lapse: retry}]":                                      "set it only on the routes that need it",
		"[[key-header: X-Key|]]\nkey: required\nkey-field: id":                                             "(follows from key-field id)",
	} {
		head, rest, _ := strings.Cut(ofAGateway+file, "[[")
		change, tail, _ := strings.Cut(rest, "]]")
		before, after, _ := strings.Cut(change, "|")
		out, err := checked(t, head+before+tail)
		if err != nil || !strings.Contains(out, want) || strings.Count(out, ": warning: ") != 1 {
			t.Errorf("%s\nconfig check: %v, %swant %s", file, err, out, want)
		}
		c := parseGateway(t, head+before+tail)
		if log := warnedAtStart(t, &c.sharedFlags, c.configErrors()); !strings.Contains(log, want) {
			t.Errorf("%s\nlogs %s", file, log)
		}
		if out, err := checked(t, head+after+tail); err != nil || strings.Contains(out, ": warning: ") {
			t.Errorf("%s\nafter the change: %v, %s", file, err, out)
		}
	}
}

func TestAValueInOtherWordsGetsNoWarning(t *testing.T) {
	for _, file := range []string{
		"namespace: [query, path]\nnot-recorded: [4xx, 3xx]\nsettle: off\nroutes: [{path: /a, preset: webhook}]",
		"key: required\nkey-field: id\nroutes: [{path: /a, key-header: X-Delivery}]",
		"namespace: authorization\nroutes: [{path: /a, caller-url: /me}, {path: /b, preset: webhook}]",
		"not-recorded: [4xx]\nroutes: [{path: /a, recorded: [404]}]",
		"preset: payment\nroutes: [{path: /a, key: off}]",
	} {
		if out, err := checked(t, ofAGateway+file); err != nil || strings.Contains(out, ": warning: ") {
			t.Errorf("%s\n%v, %s", file, err, out)
		}
	}
}

func TestANodeWarnsOfFlagsAndVariablesThatARouteDoesNotGet(t *testing.T) {
	t.Setenv("ONCED_GATEWAY_WAIT", "5s")
	c, _ := parseServe(t, "routes: [{path: /a, preset: ucp}]", "--upstream=http://127.0.0.1:9900", "--namespace=authorization", "--ttl=72h")
	log := warnedAtStart(t, &c.sharedFlags, c.configErrors())
	if !strings.Contains(log, "environment ONCED_GATEWAY_WAIT: route /a: wait 5s") || !strings.Contains(log, "flag: route /a: ttl 72h") {
		t.Errorf("the log is %s", log)
	}
}

func TestConfigGatewayPrintsEachRouteAsItIsApplied(t *testing.T) {
	const file = `timeout: 2m
routes:
- {path: /charges, preset: payment, caller-url: /me}
- {path: /hooks, preset: webhook}
- {path: /notes, on-lapse: retry}
`
	c, out := parseGateway(t, ofAGateway+file), new(strings.Builder)
	if err := c.printSettings(out, c.configErrors()); err != nil {
		t.Fatal(err)
	}
	parts := strings.Split(strings.Join(strings.Fields(out.String()), " "), "# In force on route ")
	for i, lines := range [][]string{
		{"namespace: authorization # " + c.Config, "namespace: caller # follows from caller-url /me", "lease: 15s # follows from preset webhook"},
		{"namespace = caller", "wait = 30s # preset payment", "caller-url = /me # " + c.Config + ", line 6"},
		{"not-recorded = [3xx, 4xx] # preset webhook", "ttl = 96h # preset webhook"},
		{"lease = 15s # follows from on-lapse retry", "timeout = 2m # " + c.Config + ", line 4"},
		{"methods = [POST, PATCH] # default", "key = optional # default"},
	} {
		for _, line := range lines {
			if !strings.Contains(parts[i], line) {
				t.Errorf("there is no %q in %s", line, parts[i])
			}
		}
	}
	if n := strings.Count(out.String(), " timeout:") + strings.Count(out.String(), "\ntimeout:"); n != 1 {
		t.Errorf("a script finds the timeout %d times", n)
	}
	again := parseGateway(t, out.String())
	for i, r := range c.routes {
		if got, want := again.apply(again.routes[i]).inForce, c.apply(r).inForce; !reflect.DeepEqual(got, want) || len(again.configErrors()) > 0 {
			t.Errorf("read again, the route is %+v, want %+v: %v", got, want, again.configErrors())
		}
	}
}

func TestConfigCheckPrintsWhatAGatewayWouldLog(t *testing.T) {
	for route, want := range map[string]string{
		"path: '/pay/{id}', preset: payment, settle: /outcome":                 "set unknown: [500",
		"path: '/pay/{id}', preset: payment, settle: /outcome, unknown: [500]": "",
		"path: '/orders/{id}/pay', preset: payment, settle: /outcome":          "",
		"path: /a, caller-url: 'https://id.example/me'":                        "",
		"path: /a, caller-url: /me":                                            "",
	} {
		out, err := checked(t, ofAGateway+"routes: [{"+route+"}]")
		if err != nil || !strings.Contains(out, want) || strings.Contains(out, ": warning: ") != (want != "") {
			t.Errorf("%s: %v, %swant %s", route, err, out, cmp.Or(want, "no warning"))
		}
	}
}

func TestAUniquePathThatBeginsWithDataGetsAWarning(t *testing.T) {
	const file, want = "unique: [data.code, database, user.data.id]", "you probably mean code"
	c, _ := parseServe(t, file)
	if log := warnedAtStart(t, &c.sharedFlags, c.configErrors()); !strings.Contains(log, want) || strings.Count(log, "WARN") != 1 {
		t.Errorf("the log is %s", log)
	}
	if out, err := checked(t, file+"\nnodes: [127.0.0.1:8001]\nupstream: http://127.0.0.1:9900"); err != nil || !strings.Contains(out, want) {
		t.Errorf("config check: %v, %s", err, out)
	}
}

func TestAGatewayWarnsOfTheClusterFile(t *testing.T) {
	whole := filepath.Join(t.TempDir(), "onced.pem")
	var ca strings.Builder
	for _, command := range []string{"init", "ca"} {
		ca.Reset()
		if err := run(t.Context(), []string{"cert", command, whole}, nil, &ca, io.Discard); err != nil {
			t.Fatal(err)
		}
	}
	for file, want := range map[string]bool{whole: true, writeFile(t, ca.String()): false} {
		var log strings.Builder
		nodes, err := parseGateway(t, "", "--nodes", loopback.Refusing(t), "--tls", file).connect(slog.New(slog.NewTextHandler(&log, nil)), nil)
		if err != nil {
			t.Fatal(err)
		}
		if nodes.Close(); strings.Contains(log.String(), "the CA's private key") != want {
			t.Errorf("with %s, the log is %s", file, &log)
		}
	}
}
