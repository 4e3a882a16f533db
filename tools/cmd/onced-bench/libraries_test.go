package main

import (
	"regexp"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/needs"
)

func TestEachLibraryIsMeasured(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("this test needs Node.js and Python")
	}
	needs.Node(t)
	needs.Program(t, "python3", "python3")
	var out strings.Builder
	err := run(t.Context(), []string{"libraries", "--onced", onced(t), "--callers", "2", "--rounds", "1", "--duration", "500ms", "--warmup", "0s"}, &out, &out)
	if rows := regexp.MustCompile(`(?m)^(go|node|python) +2 +\d+ +[1-9]\d*$`).FindAllString(out.String(), -1); err != nil || len(rows) != 3 {
		t.Errorf("error %v after:\n%s", err, &out)
	}
}
