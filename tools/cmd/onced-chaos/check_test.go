package main

import (
	"compress/gzip"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Each history is that of "scripts/chaos failover --rounds 1". Partitions came with 0.12.0, and 0.10.0
// had no client of the Go library. To keep the files small, they have the calls of only some keys.
func TestAHistoryOfAnEarlierReleaseCanBeChecked(t *testing.T) {
	for release, hasLibrary := range map[string]bool{"0.10.0": false, "0.11.0": true, "0.12.0": true, "0.13.0": true} {
		t.Run(release, func(t *testing.T) { checkHistoryOf(t, release, hasLibrary) })
	}
}

func checkHistoryOf(t *testing.T, release string, hasLibrary bool) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	file, err := os.Open("testdata/released/failover-" + release + ".ndjson.gz")
	must(err)
	defer file.Close()
	unpacked, err := gzip.NewReader(file)
	must(err)
	lines, err := io.ReadAll(unpacked)
	must(err)
	dir := t.TempDir()
	must(os.WriteFile(filepath.Join(dir, "history.ndjson"), lines, 0o600))

	out, status := called(t.Context(), "check", filepath.Join(dir, "history.ndjson"))
	if status != exitValid || strings.Contains(out, "Go library") != hasLibrary || strings.Contains(out, "partitioned") != (release >= "0.12.0") || strings.Contains(out, "clock stepped") {
		t.Errorf("its exit status is %d, and it printed:\n%s", status, out)
	}
	page, err := os.ReadFile(filepath.Join(dir, "report.html"))
	must(err)
	if html := string(page); !strings.Contains(html, ">pause</text>") || !strings.Contains(html, "Failover time<th>") || strings.Contains(html, "What an application sees") != hasLibrary {
		t.Error("want a report with the faults and their failover times, and an application only if the run had one")
	}
}
