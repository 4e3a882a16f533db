package simulation

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

// Four consecutive seeds begin with all four sizes.
func TestAChangingCluster(t *testing.T) {
	for seed, situation := range []string{"voters-1", "voters-2", "voters-3", "voters-5"} {
		r := simulate(t, Options{Seed: uint64(seed), Faults: 25, Shapes: true})
		if len(r.Violations) == 0 {
			Check(t.Context(), r)
		}
		if len(r.Violations) > 0 {
			t.Fatalf("%s\n%v\n%s", strings.Join(r.Lines, "\n"), r, strings.Join(r.Violations, "\n"))
		}
		if r.Reached[situation] == 0 {
			t.Errorf("no %s in %v", situation, r)
		}
	}
}

func TestAClusterThatDoesNotFormIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(Options{Seed: 2, Shapes: true}) // three voters
		w.net.add(&rule{cut: true})
		if r := w.run(); len(r.Violations) != 1 || !strings.HasPrefix(r.Violations[0], "the cluster has not formed") {
			t.Errorf("violations: %q", r.Violations)
		}
	})
}

// A lone voter sends no message that would show that it leads.
func TestALoneSecondLeaderIsFound(t *testing.T) {
	w := newWorld(Options{})
	first := &raft.Log{Index: 9, Term: 4, Type: raft.LogNoop}
	w.raftChecks.seen(message{"n1", "n2", &raft.AppendEntriesRequest{Term: 4, Entries: []*raft.Log{first}}})
	w.raftChecks.stored("n1", first)
	w.raftChecks.stored("n2", first)
	if w.violated() {
		t.Fatalf("a leader and its follower: %q", w.violations)
	}
	w.raftChecks.stored("n3", &raft.Log{Index: 3, Term: 4, Type: raft.LogNoop})
	if len(w.violations) != 1 || w.violations[0] != "both n1 and n3 lead in term 4" {
		t.Errorf("a second leader: %q", w.violations)
	}
}

// Nodes that serve again only after a restart violate liveness. Nodes without a quorum do not.
func TestLivenessIsRequiredOfAQuorum(t *testing.T) {
	for down, violates := range map[int]bool{1: true, 2: false} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(Options{})
			if !w.startCluster() {
				t.Fatal(w.violations)
			}
			for _, h := range w.all()[:down] {
				h.keepDown(byKill)
			}
			w.net.add(&rule{cut: true}) // stands for a fault of the nodes, as it never ends
			(&lane{world: w}).checkLiveness()
			if w.violated() != violates {
				t.Errorf("%d of 3 nodes are down: %q", down, w.violations)
			}
			for _, h := range w.all() {
				h.kill()
			}
			w.running.Wait()
		})
	}
}
