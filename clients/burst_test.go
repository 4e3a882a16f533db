package clients

import (
	"testing"

	"github.com/onced/onced/internal/tests/process"
)

// testBursts has a cluster of its own, which loses its quorum at the end.
func testBursts(t *testing.T, languages []language) {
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
