package store

import (
	"fmt"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestAFlushOfAQueueDoesNotOverlapItsMiddle(t *testing.T) {
	p := openPebble(t, "store", PebbleOptions{FS: vfs.NewMem()})
	p.events.compactions.open.Store(false) // so that the flushed files stay as they are
	key := func(i int) []byte { return fmt.Appendf(nil, "d%03d", i) }
	for first := 0; first < 300; first += 100 {
		b := p.Batch()
		for i := range 100 {
			b.Set(key(first+i), nil)
		}
		for i := range 10 {
			b.Delete(key(first/10 + i))
		}
		check(t, b.Commit())
		check(t, p.Sync())
	}
	levels, err := p.db.SSTables()
	check(t, err)
	var overlapping int
	for _, table := range slices.Concat(levels...) {
		if string(table.Smallest.UserKey) <= "d050" && "d050" <= string(table.Largest.UserKey) {
			overlapping++
		}
	}
	if overlapping != 1 {
		t.Errorf("%d files overlap the middle of the first flush, want only its own", overlapping)
	}
}
