//go:build !wasip1

package store

import (
	"os"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestReadableLeavesOutOnlyWhatIsLost(t *testing.T) {
	fs := failingFS{vfs.Default, new(string)}
	dir := t.TempDir() + "/copy"
	p, paths := withTables(t, fs) // each has ten keys, and each key a block
	check(t, p.Checkpoint(dir))
	inCopy := func(i int) string { return dir + paths[i][len(p.dir):] }
	*fs.unreadable = inCopy(0)
	check(t, os.Remove(inCopy(1)))
	flipMiddle(t, inCopy(2))
	damaged := openPebble(t, dir, PebbleOptions{FS: fs, ReadOnly: true, Damaged: true, OnFatal: func(error) {}})
	keys := map[string]bool{}
	for pair, err := range damaged.Readable() {
		if _, isGap := err.(*Gap); isGap {
			continue
		}
		check(t, err)
		if keys[string(pair.Key)] || len(pair.Value) != 20<<10 {
			t.Errorf("%q comes twice, or with %d bytes", pair.Key, len(pair.Value))
		}
		keys[string(pair.Key)] = true
	}
	if len(keys) != 40-10-10-1 {
		t.Errorf("%d keys are readable: %v", len(keys), keys)
	}
}

// A file that drops a generation ends at the next one. A salvage must not conclude that the due index is damaged.
func TestAGapAcrossGenerationsLeavesOutTheOtherTables(t *testing.T) {
	from, to := generationPrefix(tableGeneration, 3), append(generationPrefix(tableGeneration, 4), 0)
	if gap := gapOf(from, to); string(gap.From) != "o" || gap.To != nil {
		t.Errorf("the gap is from %q to %q", gap.From, gap.To)
	}
	if gap := gapOf([]byte("d1"), to); string(gap.From) != "d1" || gap.To != nil {
		t.Errorf("from the due index, the gap is from %q to %q", gap.From, gap.To)
	}
}
