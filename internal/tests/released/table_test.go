package released

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

func TestEachReleaseHasItsDataAndTheScriptThatMadeIt(t *testing.T) {
	for _, release := range All {
		for _, name := range []string{"make", "data.tar.gz", "state.json"} {
			if _, err := os.Stat(filepath.Join(release.dataDir(t), name)); err != nil {
				t.Errorf(`%s lacks a file, which "Publishing a release" in CONTRIBUTING.md says how to make: %v`, release.Version, err)
			}
		}
	}
}

// A wrong format would take releases out of the rollback test unnoticed.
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
