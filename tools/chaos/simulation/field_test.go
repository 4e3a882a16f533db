package simulation

import (
	"slices"
	"strings"
	"testing"
)

// The checks of the late field prove little unless its builds meet faults. Those of the shop need replaces and pages.
func TestBuildsOfTheLateFieldMeetFaults(t *testing.T) {
	if testing.Short() {
		t.Skip("takes long")
	}
	missing := []string{"crash-in-build", "snapshot-in-build", "field-flagged", "field-removed", "replace-won", "replace-lost", "page-followed"}
	for seed := uint64(1); seed <= 20 && len(missing) > 0; seed++ {
		r := simulate(t, Options{Seed: seed, Faults: 50})
		if len(r.Violations) > 0 {
			t.Fatalf("%v\n%s", r, strings.Join(r.Violations, "\n"))
		}
		missing = slices.DeleteFunc(missing, func(situation string) bool { return r.Reached[situation] > 0 })
	}
	if len(missing) > 0 {
		t.Errorf("no run has reached %v", missing)
	}
}
