package main

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
)

func TestWhyANodeEndsIsInItsLogAndItsExitStatus(t *testing.T) {
	missing := t.TempDir() + "/missing.yaml"
	inFile := writeFile(t, "log-format: json\nttl: soon\n")
	for name, tc := range map[string]struct {
		args, variable string
		status         int
		json           bool
	}{
		"a value":                  {"serve --ttl 1ms", "", 78, false},
		"a flag":                   {"serve --bogus", "", 78, false},
		"a file that is missing":   {"serve --config " + missing, "", 78, false},
		"as JSON":                  {"serve --ttl 1ms --log-format json", "", 78, true},
		"as JSON, by the variable": {"serve --bogus", "json", 78, true},
		"as JSON, by the file":     {"serve --config " + inFile, "", 78, true},
		"as text all the same":     {"serve --log-format=text --bogus", "json", 78, false},
		"another command":          {"status --bogus", "json", 1, false},
		"an error in a file":       {"config check " + inFile, "json", 1, false},
	} {
		t.Run(name, func(t *testing.T) {
			if tc.variable != "" {
				t.Setenv("ONCED_LOG_FORMAT", tc.variable)
			}
			var out, stderr bytes.Buffer
			status := report(run(t.Context(), strings.Fields(tc.args), nil, &out, &stderr), &stderr)
			if status != tc.status || strings.Count(stderr.String(), "\n") != 1 || json.Valid(stderr.Bytes()) != tc.json || !tc.json && !strings.HasPrefix(stderr.String(), "onced: ") {
				t.Errorf("status %d, stderr %s", status, &stderr)
			}
		})
	}
}
