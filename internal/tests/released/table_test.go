package released

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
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
	for _, r := range All {
		section := fmt.Sprintf(`(?m)^## %s\b.*\n+Data format %d(,| and) feature level %d\b`, regexp.QuoteMeta(r.Version), r.Format, r.Level)
		if !regexp.MustCompile(section).Match(changelog) {
			t.Errorf(`CHANGELOG.md has no section for %s that begins with "Data format %d and feature level %d"`, r.Version, r.Format, r.Level)
		}
	}
}
