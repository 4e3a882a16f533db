package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/tools/internal/documents"
)

// With --help, arguments are parsed but no command runs.
func TestTheDocumentsShowArgumentsThatExist(t *testing.T) {
	for _, c := range documents.Commands(t, "scripts/chaos", "scripts/simulate") {
		args := c.Args
		if i := slices.Index(args, "--"); i >= 0 { // the rest is a user's command
			args = args[:i]
		}
		switch {
		case c.Script == "scripts/simulate":
			args = append([]string{"simulate"}, args...)
		case len(args) == 0 || strings.HasPrefix(args[0], "-"):
			args = append([]string{"run"}, args...)
		}
		if out, status := called(t.Context(), append(args, "--help")...); status != exitValid {
			t.Errorf("%s shows %s %q: %s", c.Document, c.Script, c.Args, out)
		}
	}
}
