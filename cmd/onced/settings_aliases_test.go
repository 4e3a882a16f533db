package main

import (
	"strings"
	"testing"
)

func TestKeyMemberPreventsTheStartAndNamesKeyField(t *testing.T) {
	for want, c := range map[string]struct{ file, variable string }{
		"ONCED_KEY_MEMBER is no longer a setting: rename it to ONCED_KEY_FIELD":     {variable: "ONCED_KEY_MEMBER"},
		"rename it to ONCED_GATEWAY_KEY_FIELD":                                      {variable: "ONCED_GATEWAY_KEY_MEMBER"},
		"line 4: key-member is no longer a setting: rename it to key-field":         {file: "key-member: id"},
		"rename it to gateway-key-field":                                            {file: "gateway-key-member: id"},
		"line 5: routes: key-member is no longer a setting: rename it to key-field": {file: "routes:\n- {path: /a, key-member: id}"},
	} {
		t.Run(want, func(t *testing.T) {
			if c.variable != "" {
				t.Setenv(c.variable, "id")
			}
			g := parseGateway(t, "nodes: n1:8001\nupstream: http://127.0.0.1:9900\nservice: shop\n"+c.file)
			if _, err := g.splitErrors(g.configErrors()); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("the error is %v", err)
			}
		})
	}
}
