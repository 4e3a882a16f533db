package main

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

// resolvedConfig returns what onced config gateway prints for a file, without the padding, or why the gateway does not start.
func resolvedConfig(t *testing.T, file string) (string, error) {
	c, out := parseGateway(t, "service: shop\nnodes: [127.0.0.1:8001]\nupstream: http://127.0.0.1:9900\n"+file), new(strings.Builder)
	err := c.printSettings(out, c.configErrors())
	return regexp.MustCompile(` +`).ReplaceAllString(out.String(), " "), err
}

func TestAPresetIsBetweenTheRouteAndTheGateway(t *testing.T) {
	for file, lines := range map[string][]string{
		"wait: 5s\ncaller-url: /me\nroutes: [{path: /charges, preset: payment, key: optional, same: [order]}]": {
			" wait: 30s # preset payment", " cancel: true # preset payment", " same-then: refuse # preset payment", " canonical: true # preset payment", "!key: required",
		},
		"routes: [{path: /charges, preset: payment}]":                 {" key: required # preset payment", "!cancel: true", "!refuse"},
		"routes: [{path: /hooks, preset: webhook, key-field: id}]":    {" not-recorded: [3xx, 4xx] # preset webhook", " on-lapse: retry # preset webhook"},
		"routes: [{path: /carts, preset: ucp}]":                       {" methods: [POST, PUT, PATCH] # preset ucp", " ttl: 48h # preset ucp"},
		"preset: webhook\nkey-field: id\nrecorded: [404]":             {"\nrecorded: [404] # "},
		"routes: [{path: /carts, preset: acp}]":                       {" errors: acp # preset acp"},
		"preset: payment\nwait: 9s\nroutes: [{path: /a, key: off}]\n": {"\nkey: required # preset payment", "\nwait: 9s # ", "\ncancel: false # default"},
	} {
		text, err := resolvedConfig(t, file)
		for _, line := range append(lines, "!Warning") {
			if line, absent := strings.CutPrefix(line, "!"); err != nil || strings.Contains(text, line) == absent {
				t.Errorf("%s\nprinted %s (%v)\nhas %q: %v", file, text, err, line, absent)
			}
		}
	}
}

func TestWhatCanChargeTwiceStopsTheStartOfAPaymentRoute(t *testing.T) {
	for file, c := range map[string]struct {
		says    string
		without string // what the gateway does without the preset
	}{
		"routes: [{path: /c, on-lapse: retry, PRESET}]":                                               {"would charge again", "starts"},
		"routes: [{path: /c, key: off, PRESET}]":                                                      {"would charge again", "starts"},
		"not-recorded: [5xx]\nroutes: [{path: /c, PRESET}]":                                           {"may follow a charge", "starts"},
		"routes: [{path: /c, not-recorded: [303], PRESET}]":                                           {"may follow a charge", "starts"},
		"routes: [{path: /c, cancel: true, PRESET}]":                                                  {"one token only", "starts"},
		"cancel: true\nroutes: [{path: /c, PRESET}]":                                                  {"one token only", "starts"},
		"not-recorded: [408]\nroutes: [{path: /c, PRESET}]":                                           {"has 408", "starts"},
		"routes: [{path: /c, settle: /o, not-recorded: [408], PRESET}]":                               {"has 408", "refuses"},
		"settle: /o\nroutes: [{path: /c, PRESET}]":                                                    {"for all paths", "warns"},
		"routes: [{path: '/{rest:.*}', settle: /o, PRESET}]":                                          {"for all paths", "warns"},
		"namespace: header:X-Tenant-Key\nroutes: [{path: /c, settle: /o, PRESET}]":                    {"add it to settle-repeat", "warns"},
		"routes: [{path: /c, settle: /o, PRESET}, {path: /o/, key: required}]":                        {"clients reach this path through the route /o/", "refuses"},
		"namespace: header:X-Tenant\nroutes: [{path: /c, settle: /o, PRESET}]":                        {"add it to settle-repeat", "warns"},
		"routes: [{path: /c, cancel: true, namespace: [header:X-User, query], PRESET}]":               {"another namespace", "refuses"},
		"routes: [{path: /c, cancel: true, namespace: [header:X-User, optional-header:X-A], PRESET}]": {"another namespace", "refuses"},
		"ttl: 5s\nroutes: [{path: /c, PRESET}]":                                                       {"may charge again", "warns"},
		"routes: [{path: '/{name}'}, {path: /c, PRESET}]":                                             {"move it above", "refuses"},
	} {
		text, err := resolvedConfig(t, strings.Replace(file, ", PRESET", "", 1))
		if (err != nil) != (c.without == "refuses") || strings.Contains(fmt.Sprint(text, err), c.says) == (c.without == "starts") {
			t.Errorf("%s without a preset: %v\n%s", file, err, text)
		}
		if _, err := resolvedConfig(t, strings.Replace(file, "PRESET", "preset: payment", 1)); err == nil || !strings.Contains(err.Error(), c.says) {
			t.Errorf("%s: %v, want %q", file, err, c.says)
		}
	}
	for file, says := range map[string]string{
		"preset: payment\nsettle: /o": "for all paths", "routes: [{path: /c, preset: payments}]": "use payment, webhook",
		"preset: webhook\nroutes: [{path: /c, preset: off}]":                 "would also inherit",
		"preset: payment\nroutes: [{path: '/{name}', key: off}, {path: /c}]": "move it above",
	} {
		if _, err := resolvedConfig(t, file); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: %v, want %q", file, err, says)
		}
	}
}
