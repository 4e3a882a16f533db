package clients

import (
	"os"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/process"
)

// TestBursts uses the default timeouts, so scripts/test runs no other test beside it. Its cluster loses its
// quorum at the end.
func TestBursts(t *testing.T) {
	var languages []language
	for name := range strings.FieldsSeq(os.Getenv("ONCED_CLIENTS")) {
		dir := t.TempDir()
		l, install := language{name: name, dir: dir, command: []string{"node", "worker.mjs"}}, installNode
		if name == "python" {
			l.env, l.command, install = []string{"PYTHONPATH=" + dir}, []string{"python3", "worker.py"}, installPython
		}
		if err := install(dir); err != nil {
			t.Fatal(err)
		}
		languages = append(languages, l)
	}
	if len(languages) == 0 {
		t.Skip("scripts/test bursts runs this")
	}
	nodes := process.StartCluster(t, 3)
	run := func(state string) {
		for _, l := range languages {
			t.Logf("%s, %s:\n%s", l.name, state, l.run(t, "burst", append([]string{state}, clusterOf(nodes).nodes...)...))
		}
	}
	run("healthy")
	nodes[0].Kill()
	nodes[1].Kill()
	run("no-quorum")
}
