package main

import (
	"strings"
	"testing"
)

func TestKeyMemberIsAnotherNameOfKeyField(t *testing.T) {
	const base = "nodes: n1:8001\nupstream: http://127.0.0.1:9900\n"
	want := parseGateway(t, base+"key-field: id").requestSettings()
	for name, c := range map[string]struct{ file, env, args, wrong string }{
		"the new flag":        {args: "--key-field id"},
		"the old flag":        {args: "--key-member id"},
		"the oldest flag":     {args: "--gateway-key-member=id"},
		"a repeated flag":     {args: "--key-member other --key-member id --key-field=id"},
		"the new variable":    {env: "ONCED_KEY_FIELD=id"},
		"the old variable":    {env: "ONCED_KEY_MEMBER=id"},
		"the oldest variable": {env: "ONCED_GATEWAY_KEY_MEMBER=id"},
		"the old setting":     {file: "key-member: id"},
		"both, equal":         {file: "key-member: id\nkey-field: id"},
		"an override":         {file: "gateway-key-member: other", args: "--key-member id"},

		"two flags":         {args: "--key-field a --gateway-key-member=b", wrong: `key-field is "a", and "b" under its old name key-member`},
		"an empty variable": {env: "ONCED_KEY_FIELD= ONCED_KEY_MEMBER=b", wrong: `environment ONCED_KEY_FIELD: key-field is "", and "b" under`},
		"two settings":      {file: "key-field: a\nkey-member: b", wrong: `line 3: key-field is "a", and "b" under`},
		"flag and setting":  {file: "key-field: a", args: "--key-member b", wrong: `key-field is "a", and "b" under`},
		"in a route":        {file: "routes:\n- {path: /a, key-member: b, key-field: a}", wrong: `line 4: route /a: key-field is "a", and "b" under`},
		"the old one twice": {file: "key-member: a\ngateway-key-member: b", wrong: "gateway-key-member is set twice"},
	} {
		t.Run(name, func(t *testing.T) {
			for variable := range strings.FieldsSeq(c.env) {
				name, value, _ := strings.Cut(variable, "=")
				t.Setenv(name, value)
			}
			g := parseGateway(t, base+c.file, strings.Fields(c.args+" --service=shop")...)
			warnings, err := g.judge(g.mistakes())
			switch {
			case c.wrong != "" && (err == nil || !strings.Contains(err.Error(), c.wrong)):
				t.Errorf("the error is %v, want %s", err, c.wrong)
			case c.wrong == "" && (err != nil || len(warnings) > 0 || g.requestSettings() != want):
				t.Errorf("%v, %v: the settings are %s, want %s", err, warnings, g.requestSettings(), want)
			}
		})
	}
}

func TestNodesAndRoutesTakeKeyMember(t *testing.T) {
	c, err := parseServe(t, "routes:\n- {path: /a, key-member: a}\n- {path: /b, key-field: b}", "--gateway-key-member", "id")
	if err != nil || c.Default.KeyField != "id" || c.routes[0].KeyField != "a" || c.routes[1].KeyField != "b" || c.sharedMistakes().Err() != nil {
		t.Errorf("%v, %v: %s", err, c.sharedMistakes().Err(), c.requestSettings())
	}
	c, _ = parseServe(t, "", "--gateway-key-member", "b", "--gateway-key-field", "a")
	if err := c.sharedMistakes().Err(); err == nil || !strings.Contains(err.Error(), `key-field is "a", and "b"`) {
		t.Errorf("the error is %v", err)
	}
}
