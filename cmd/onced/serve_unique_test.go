package main

import (
	"log/slog"
	"strings"
	"testing"
)

func TestOnlyAUniqueFieldWithoutAnyIndexGetsAWarning(t *testing.T) {
	r := newResourceRig(t)
	var said strings.Builder
	log := slog.New(slog.NewTextHandler(&said, nil))
	warnOfLateUnique(t.Context(), r.node, []string{"email"}, log) // there are no resources
	r.succeeds(`create k --namespace orders --data {"phone":1}`, "")
	r.succeeds(`create k --namespace users --data {"email":1}`, "")
	warnOfLateUnique(t.Context(), r.node, []string{"email"}, log)
	warnOfLateUnique(t.Context(), r.node, []string{"email", "phone"}, log)
	if strings.Count(said.String(), "\n") != 1 || !strings.Contains(said.String(), "fields=[phone]") {
		t.Errorf("want one warning, of phone:\n%s", &said)
	}
}
