package logstore

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The deletion of a segment is not synced, so a power cut may undo it.
func TestADeletedSegmentThatComesBackGoesAgain(t *testing.T) {
	dir := t.TempDir()
	s := mustOpen(t, dir, "wal", small(t))
	fill(t, s, 1, 200)
	segments, err := filepath.Glob(filepath.Join(dir, "*.wal"))
	check(t, err)
	oldest := segments[0]
	data, err := os.ReadFile(oldest)
	check(t, err)
	check(t, s.DeleteRange(1, 150))
	check(t, s.Close())
	if exists(oldest) {
		t.Fatal("the oldest segment is still there")
	}
	check(t, os.WriteFile(oldest, data, 0o600))
	s = mustOpen(t, dir, "wal", small(t))
	wantEntries(t, s, 151, 200)
	check(t, s.Close())
	if exists(oldest) {
		t.Error("the segment that came back was not deleted")
	}
}

func TestSegmentsWithoutTheirListAreKept(t *testing.T) {
	dir := t.TempDir()
	list, aside := filepath.Join(dir, segmentsFile), filepath.Join(t.TempDir(), "aside")
	check(t, mustOpen(t, dir, "wal", small(t)).Close())
	check(t, os.Remove(list))
	check(t, os.Remove(filepath.Join(dir, "00000000000000000001-0000000000000000.wal")))
	s := mustOpen(t, dir, "wal", small(t)) // as after a crash during the first start
	fill(t, s, 1, 200)
	check(t, s.highWater.set(0)) // as after a power cut
	check(t, s.Close())

	check(t, os.Rename(list, aside))
	if _, err := Open(dir, small(t)); !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), "segments is missing") {
		t.Fatalf("the error is %v", err)
	}
	check(t, os.Rename(aside, list))
	s = mustOpen(t, dir, "wal", small(t))
	wantEntries(t, s, 1, 200)
	check(t, s.Close())
}
