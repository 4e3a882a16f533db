package main

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
)

func TestClientsLeaveHalfOfTheFilesToTheStore(t *testing.T) {
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		t.Fatal(err)
	}
	// With a gateway there are connections to the API, to the gateway and to upstreams.
	for addr, kinds := range map[string]uint64{"": 1, "127.0.0.1:9001": 3} {
		c := serveCmd{GatewayAddr: addr}
		if n := c.maxConnections(); n < 1 || kinds*uint64(n) > max(files.Cur/2, kinds) || n > 16384 {
			t.Errorf("%d connections of %d kinds with %d files", n, kinds, files.Cur)
		}
	}
}

func TestANodeTakesTheFileOfAGateway(t *testing.T) {
	const file = `nodes: [localhost:8001]
listen: 127.0.0.1:27001
metrics-addr: 127.0.0.1:27003
upstream: http://127.0.0.1:27002
service: shop
caller-url: /me
timeout: 2m
routes: [{path: /charges, preset: payment, settle: /charges/outcome}]
`
	node, err := parseServe(t, file, "--wait=5s")
	warnings, wrong := node.splitErrors(node.configErrors())
	if err != nil || wrong != nil || len(warnings) > 0 {
		t.Fatal(err, wrong, warnings)
	}
	if g := parseGateway(t, file, "--wait=5s"); node.requestSettings() != g.requestSettings() || node.GatewayAddr != g.Listen || node.MetricsAddr != g.MetricsAddr {
		t.Errorf("at %s %s\nat %s %s", node.GatewayAddr, node.requestSettings(), g.Listen, g.requestSettings())
	}
	if meant, err := detectCommand(writeFile(t, file+"data-dir: data")); err != nil || len(meant.errs) > 0 {
		t.Errorf("config check: %v, %v", err, meant.errs)
	}
	if node, _ = parseServe(t, "", "--upstream=http://h"); node.GatewayAddr != "127.0.0.1:9001" {
		t.Errorf("the gateway listens on %q", node.GatewayAddr)
	}
}

func TestANodeWithAnUpstreamTakesTheVariablesOfAGateway(t *testing.T) {
	t.Setenv("ONCED_NAMESPACE", "header:X-Tenant")
	t.Setenv("ONCED_LISTEN", "127.0.0.1:27009")
	everyWay(t, "upstream", "http://h", func(t *testing.T, node serveCmd, err error) {
		if err != nil || len(node.configErrors()) > 0 || node.Default.Namespace != "header:X-Tenant" || node.GatewayAddr != "127.0.0.1:27009" {
			t.Errorf("namespace %s at %s: %v, %v", node.Default.Namespace, node.GatewayAddr, err, node.configErrors())
		}
	})
	wantNamespace := func(want string, args ...string) {
		t.Helper()
		if node, err := parseServe(t, "upstream: http://h\nnamespace: host", args...); err != nil || node.Default.Namespace != want {
			t.Errorf("the namespace is %s (%v), want %s", node.Default.Namespace, err, want)
		}
	}
	wantNamespace("header:X-Tenant")
	wantNamespace("shared", "--namespace=shared")
	t.Setenv("ONCED_GATEWAY_NAMESPACE", "path")
	wantNamespace("path")
}

func TestOnlyVariablesThatNewlyTakeEffectStopAnUpgrade(t *testing.T) {
	const upstream = "upstream: http://h\n"
	for _, c := range []struct{ variables, file, args, want string }{
		{"ONCED_PRESET=webhook", upstream, "", "unset ONCED_PRESET for this node. To make the change on purpose, set --preset or ONCED_GATEWAY_PRESET while"},
		{"ONCED_NAMESPACE=host", upstream + "namespace: path", "", "unset ONCED_NAMESPACE"},
		{"ONCED_LISTEN=127.0.0.1:27009 ONCED_METRICS_ADDR=127.0.0.1:27010", upstream, "", "set --listen or ONCED_GATEWAY_ADDR, and --metrics-addr while"},
		{"ONCED_NAMESPACE=host", upstream, "--namespace=host", ""},
		{"ONCED_NAMESPACE=host ONCED_GATEWAY_NAMESPACE=host", upstream, "", ""},
		{"ONCED_UPSTREAM=http://h ONCED_SERVICE=shop ONCED_TTL=1h ONCED_NODES=localhost:8001", "", "", ""},
	} {
		t.Run(c.variables, func(t *testing.T) {
			for variable := range strings.FieldsSeq(c.variables) {
				name, value, _ := strings.Cut(variable, "=")
				t.Setenv(name, value)
			}
			node, err := parseServe(t, c.file, strings.Fields(c.args)...)
			if refusal := node.newlyObeyedVariables(); err != nil || (refusal == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(refusal), c.want) {
				t.Errorf("the refusal is %v (%v), want %q", refusal, err, c.want)
			}
		})
	}
}

func TestANodeWarnsOfGatewaySettingsThatItDoesNotUse(t *testing.T) {
	for _, c := range []struct{ variable, args, want string }{
		{"", "--preset=payment", "--gateway-preset has no effect without --upstream"},
		{"", "--upstream=http://h --namespace=shared --lease=9s", "--lease applies only to the key API"},
		{"ONCED_KEY=required", "", "ONCED_KEY is not a setting of onced serve"},
		{"ONCED_LISTEN=127.0.0.1:27009", "", "ONCED_LISTEN is not a setting of onced serve"},
		{"ONCED_NODES=n2:8001", "", "ONCED_NODES is not a setting of onced serve"},
		{"ONCED_METRICS_ADDR=:9101", "", "ONCED_METRICS_ADDR is not a setting of onced serve"},
	} {
		t.Run(c.want, func(t *testing.T) {
			if name, value, ok := strings.Cut(c.variable, "="); ok {
				t.Setenv(name, value)
			}
			node, _ := parseServe(t, "", strings.Fields(c.args)...)
			warnings, err := node.splitErrors(node.configErrors())
			if err != nil || len(warnings) != 1 || !strings.Contains(fmt.Sprint(warnings), c.want) {
				t.Errorf("%v, warnings %v", err, warnings)
			}
			if c.variable != "" && (node.Default.Key != "optional" || node.MetricsAddr != "") {
				t.Errorf("%s took effect", c.variable)
			}
		})
	}
}
