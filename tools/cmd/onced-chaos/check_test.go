package main

import (
	"compress/gzip"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The history is that of "scripts/chaos failover --rounds 1", which had no client of the Go library.
// To keep the file small, it has the calls of only every twelfth key.
func TestAHistoryOfAnEarlierReleaseCanBeChecked(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	file, err := os.Open("testdata/released/failover-0.10.0.ndjson.gz")
	must(err)
	defer file.Close()
	unpacked, err := gzip.NewReader(file)
	must(err)
	lines, err := io.ReadAll(unpacked)
	must(err)
	dir := t.TempDir()
	must(os.WriteFile(filepath.Join(dir, "history.ndjson"), lines, 0o600))

	out, status := called(t.Context(), "check", filepath.Join(dir, "history.ndjson"))
	if status != exitValid || strings.Contains(out, "Go library") {
		t.Errorf("its exit status is %d, and it printed:\n%s", status, out)
	}
	page, err := os.ReadFile(filepath.Join(dir, "report.html"))
	must(err)
	if html := string(page); !strings.Contains(html, ">pause</text>") || !strings.Contains(html, "Failover time<th>") || strings.Contains(html, "What an application sees") {
		t.Error("want a report with the faults and their failover times, and without an application")
	}
}
