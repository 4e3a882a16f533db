package released

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
)

// The tests of stored data take what they find in fsm/testdata/released, so they would not miss a file.
func TestEachReleaseHasItsData(t *testing.T) {
	for _, r := range All {
		DataOf(t, r.Version)
	}
	for _, r := range Milestones() {
		if DataOf(t, r.Version).Backup(t) == nil {
			t.Errorf("%s lacks a backup: run fsm/testdata/released/make %[1]s", r.Version)
		}
	}
	for _, r := range []Release{All[0], Last()} {
		if _, err := os.Stat(filepath.Join(DataOf(t, r.Version+"-bolt").Unpack(t), "raft", "log.db")); err != nil {
			t.Errorf("raft-boltdb did not keep the log of %s-bolt: %v", r.Version, err)
		}
	}
}

// A wrong format would take a release out of Milestones unnoticed.
func TestTheTableAgreesWithTheChangelog(t *testing.T) {
	changelog, err := os.ReadFile("../../../CHANGELOG.md")
	if err != nil {
		t.Fatal(err)
	}
	// A section is about one release, or about a range such as "0.6.0 to 0.18.0".
	sections := regexp.MustCompile(`(?m)^## ([\d.]+)(?: to ([\d.]+))?.*\n+(Data format \d+ and feature level \d+)`)
	position := func(version string) int {
		return slices.IndexFunc(All, func(r Release) bool { return r.Version == version })
	}
	stated := map[string]string{}
	for _, m := range sections.FindAllStringSubmatch(string(changelog), -1) {
		for i := position(m[1]); i >= 0 && i <= position(cmp.Or(m[2], m[1])); i++ {
			stated[All[i].Version] = m[3]
		}
	}
	for _, r := range All {
		if want := fmt.Sprintf("Data format %d and feature level %d", r.Format, r.Level); stated[r.Version] != want {
			t.Errorf("CHANGELOG.md has no section for %s that begins with %q", r.Version, want)
		}
	}
}
