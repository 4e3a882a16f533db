package main

import (
	"compress/gzip"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/released"
)

// Each history is that of "scripts/chaos failover --rounds 1". Partitions came with 0.12.0, and 0.10.0
// had no client of the Go library. To keep the files small, they have the calls of only some keys.
// This command keeps the keys whose number ends with 0, and corrects the count of calls in the last line:
//
//	awk '/"key":"k.[0-9]*[1-9][^0-9]/ {next} /^."call"/ {n++} {sub(/"calls":[0-9]+/, "\"calls\":" n); print}' history.ndjson |
//		gzip -9n > testdata/released/failover-VERSION.ndjson.gz
func TestAHistoryOfAnEarlierReleaseCanBeChecked(t *testing.T) {
	for _, release := range released.Since("0.10.0") {
		t.Run(release.Version, func(t *testing.T) { checkHistoryOf(t, release) })
	}
}

func checkHistoryOf(t *testing.T, release released.Release) {
	hasLibrary, hasPartitions := release.AtLeast("0.11.0"), release.AtLeast("0.12.0")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	file, err := os.Open("testdata/released/failover-" + release.Version + ".ndjson.gz")
	if err != nil {
		t.Fatalf(`open the history of %s, which "Publishing a release" in CONTRIBUTING.md says how to make: %v`, release.Version, err)
	}
	defer file.Close()
	unpacked, err := gzip.NewReader(file)
	must(err)
	lines, err := io.ReadAll(unpacked)
	must(err)
	dir := t.TempDir()
	must(os.WriteFile(filepath.Join(dir, "history.ndjson"), lines, 0o600))

	out, status := called(t.Context(), "check", filepath.Join(dir, "history.ndjson"))
	if status != exitValid || strings.Contains(out, "Go library") != hasLibrary || strings.Contains(out, "partitioned") != hasPartitions || strings.Contains(out, "clock stepped") {
		t.Errorf("its exit status is %d, and it printed:\n%s", status, out)
	}
	page, err := os.ReadFile(filepath.Join(dir, "report.html"))
	must(err)
	if html := string(page); !strings.Contains(html, ">pause</text>") || !strings.Contains(html, "Failover time<th>") || strings.Contains(html, "What an application sees") != hasLibrary {
		t.Error("want a report with the faults and their failover times, and an application only if the run had one")
	}
}
