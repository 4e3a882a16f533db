package main

import (
	"fmt"
	"io"
	"strings"
	"testing"
)

func TestAGatewayDoesNotStartOnAGuess(t *testing.T) {
	const noScope, noKey = "no key scope is set for ", "needs the setting key"
	for _, c := range []struct{ file, flags, refusal string }{
		{"", "", noScope + "paths without a route,"},
		{"", "--preset payment", noScope},
		{"namespace: []", "", noScope},
		{"routes: [{path: /a, caller-url: /me}]", "", noScope + "paths without a route,"},
		{"routes: [{path: /a, preset: webhook}, {path: /b}]", "", noScope + "route /b, paths without a route,"},
		{"key: off\nroutes: [{path: /a, preset: payment}]", "", noScope + "route /a,"},
		{"", "--namespace authorization", ""},
		{"", "--caller-url /me", ""},
		{"", "--preset webhook", ""},
		{"", "--preset acp", ""},
		{"key: off", "", ""},
		{"key: off\nroutes: [{path: /a, preset: payment, caller-url: /me}, {path: /b, preset: webhook, key-field: id}]", "", ""},
		{"namespace: authorization\nroutes: [{path: /a, caller-url: /me}, {path: /b, preset: webhook}]", "", ""},

		{"namespace: shared\nkey-field: id", "", "paths without a route: key-field id " + noKey},
		{"namespace: shared\nroutes: [{path: /a, key-field: id}]", "", "route /a: key-field id " + noKey},
		{"namespace: shared\nroutes: [{path: /a, key-field: id}]", "--key optional", ""},
		{"namespace: shared\nroutes: [{path: /a, key-field: id, key: optional}, {path: /b, key-field: id, preset: payment}]", "", ""},
	} {
		for _, command := range []string{"print", "gateway --service shop --nodes n1:8001"} {
			args := append(strings.Fields("config "+command+" --upstream http://h "+c.flags), "--config", writeFile(t, c.file+"\nttl: 48h"))
			var out strings.Builder
			err := run(t.Context(), args, nil, &out, io.Discard)
			if (err == nil) != (c.refusal == "") || !strings.Contains(fmt.Sprint(err), c.refusal) || strings.Contains(out.String(), "# Not in force on route /a: namespace") {
				t.Errorf("%s %s with\n%s\n%v, want %q\n%s", command, c.flags, c.file, err, c.refusal, &out)
			}
			if err == nil { // the output is a file with the same meaning
				if err := run(t.Context(), append(strings.Fields("config "+command), "--config", writeFile(t, out.String())), nil, io.Discard, io.Discard); err != nil {
					t.Errorf("%s does not read its output for\n%s\n%v", command, c.file, err)
				}
			}
		}
	}
}

func TestTheRoutesThatARefusedStartShowsAreValid(t *testing.T) {
	var said strings.Builder
	status := report(run(t.Context(), []string{"serve", "--upstream", "http://h"}, nil, io.Discard, io.Discard), &said)
	_, routes, found := strings.Cut(said.String(), "  routes:\n")
	if out, err := checked(t, ofAGateway+"caller-url: /me\nroutes:\n"+routes); status != exitSettings || !found || err != nil || !strings.Contains(out, "3 routes") {
		t.Errorf("status %d: %s%s%v", status, &said, out, err)
	}
}

// During an upgrade, onced status compares the digests of gateways, and those of 0.19.0 have its default scope.
func TestAGatewayWithoutATopLevelScopeKeepsItsDigest(t *testing.T) {
	const file = "key: off\nroutes: [{path: /hooks, preset: webhook}]"
	if without, with := parseGateway(t, file), parseGateway(t, file, "--namespace=authorization"); without.requestSettings() != with.requestSettings() {
		t.Errorf("%s\n%s", without.requestSettings(), with.requestSettings())
	}
}

func TestANodeWithoutAGatewayAcceptsTheScopeThatItsLastReleasePrinted(t *testing.T) {
	if out, err := checked(t, "gateway-namespace: authorization"); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}

func TestTheFormerVariableForKeyFieldPreventsTheStart(t *testing.T) {
	t.Setenv("ONCED_KEY_MEMBER", "id")
	c := parseGateway(t, ofAGateway)
	if _, err := c.splitErrors(c.configErrors()); err == nil || !strings.Contains(err.Error(), "ONCED_KEY_FIELD") {
		t.Errorf("got %v", err)
	}
}
