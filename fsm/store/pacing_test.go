package store

import (
	"encoding/binary"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// pauses counts pauses, and the bytes of work before them, for flushes and for other work.
type pauses struct {
	kinds         atomic.Int64
	counts, bytes [2]atomic.Int64
}

const flushes, others = 0, 1

func (p *pauses) begin() func(int64) {
	kind := p.kinds.Add(1) - 1
	return func(n int64) {
		p.counts[kind].Add(1)
		p.bytes[kind].Add(n)
	}
}

// since returns a function that returns how many bytes of such work were done since then. Two files
// may each have a rest that is not counted yet: it is added.
func (p *pauses) since(kind int) func() int64 {
	before := p.bytes[kind].Load()
	return func() int64 { return p.bytes[kind].Load() - before + 2*pacedBytes }
}

// putMany commits rows of 1 KiB that cannot be compressed, numbered from first.
func putMany(t *testing.T, s Store, first, count int) {
	t.Helper()
	value := make([]byte, 1024)
	for n := first; n < first+count; n++ {
		for i := 0; i < len(value); i += 8 { // any that does not repeat
			binary.BigEndian.PutUint64(value[i:], uint64(n*len(value)+i)*0x9e3779b97f4a7c15)
		}
		b := s.Batch()
		b.Set(binary.BigEndian.AppendUint32([]byte{tableRecord}, uint32(n)), value)
		check(t, b.Commit())
	}
}

func TestBackgroundWorkIsPaced(t *testing.T) {
	var seen pauses
	s := openPebble(t, "db", PebbleOptions{FS: vfs.NewMem(), GenerationKeys: 200, Pace: seen.begin})
	if n := seen.kinds.Load(); n != 3 { // the third is indexing
		t.Fatalf("%d kinds of work are paced", n)
	}
	wants := func(what string, got func() int64, want int64) {
		t.Helper()
		if n := got(); n < want {
			t.Errorf("%s is %d bytes of work, want %d", what, n, want)
		}
	}
	flushed := seen.since(flushes)
	putMany(t, s, 0, 199)
	if n := seen.counts[flushes].Load() + seen.counts[others].Load(); n != 0 {
		t.Fatalf("%d pauses before there is anything to be written out", n)
	}
	check(t, s.Sync())
	wants("a flush of 199 KiB", flushed, 190<<10)
	compacted := seen.since(others)
	check(t, s.db.Set([]byte{0}, nil, pebble.NoSync))    // on both sides of the rows: a table
	check(t, s.db.Set([]byte{0xfe}, nil, pebble.NoSync)) // alone would be moved
	check(t, s.Sync())
	check(t, s.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false))
	wants("a compaction of 199 KiB, read and written,", compacted, 2*190<<10)
}

// It only reads keys that have been deleted.
func TestACompactionThatWritesNothingIsPaced(t *testing.T) {
	var seen pauses
	s := openPebble(t, "db", PebbleOptions{FS: vfs.NewMem(), Pace: seen.begin})
	putMany(t, s, 0, 199)
	check(t, s.Sync())
	for n := range uint32(199) { // not by a batch, which would read them into the cache
		key := binary.BigEndian.AppendUint32([]byte{tableRecord}, n)
		check(t, s.db.Delete(appendGenerationKey(nil, s.generations.current().number, key), pebble.NoSync))
	}
	read := seen.since(others) // the compaction may begin by itself once they are written out
	check(t, s.Sync())
	check(t, s.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false))
	if n := read(); n < 190<<10 {
		t.Errorf("it read 199 KiB, of which %d bytes are paced", n)
	}
}

func TestWhatIsUrgentIsNotPaced(t *testing.T) {
	flushing, goOn := make(chan struct{}), make(chan struct{})
	var kinds, paused atomic.Int64
	s := openPebble(t, "db", PebbleOptions{FS: vfs.NewMem(), MemTableBytes: 512 << 10, Pace: func() func(int64) {
		if kinds.Add(1) > 1 {
			return func(int64) { paused.Add(1) }
		}
		var first atomic.Bool
		return func(int64) {
			if first.CompareAndSwap(false, true) {
				close(flushing)
			}
			<-goOn
		}
	}})
	defer close(goOn)     // before the store is closed
	putMany(t, s, 0, 300) // the first memtable is of 256 KiB
	<-flushing
	work := s.pacing.lanes[compactionCategory].pauseAfter
	if work(pacedBytes); paused.Load() != 1 {
		t.Fatalf("%d pauses, want one", paused.Load())
	}
	for n := 300; n < 10_000 && !s.pacing.isUrgent(); n++ {
		putMany(t, s, n, 1)
	}
	if !s.pacing.isUrgent() {
		t.Fatalf("with %d memtables that wait it is not urgent", s.db.Metrics().MemTable.Count)
	}
	work(urgentEvery)
	if work(pacedBytes); paused.Load() != 1 {
		t.Errorf("%d pauses, though it is urgent", paused.Load())
	}
}

func TestWhatIsNoLongerUrgentIsPaced(t *testing.T) {
	var seen pauses
	p := newPacing(seen.begin)
	l := p.lanes[compactionCategory]
	l.unchecked, l.urgent = 0, true
	work := l.pauseAfter
	if work(pacedBytes); seen.counts[others].Load() != 0 {
		t.Error("a pause, though it is urgent")
	}
	if work(urgentEvery); seen.counts[others].Load() != 1 {
		t.Error("no pause, though it is no longer urgent")
	}
}

func TestWhoHurriesDoesNotPause(t *testing.T) {
	var seen pauses
	p := newPacing(seen.begin)
	p.lanes[flushCategory].pauseAfter(pacedBytes)
	p.hurry.Store(true)
	p.lanes[flushCategory].pauseAfter(pacedBytes)
	p.lanes[compactionCategory].pauseAfter(pacedBytes)
	if n := seen.counts[flushes].Load() + seen.counts[others].Load(); n != 1 {
		t.Errorf("%d pauses, want the one before", n)
	}
}

func TestOnlyTheBackgroundIsPaced(t *testing.T) {
	var seen pauses
	p := newPacing(seen.begin)
	fs := pacedFS{vfs.NewMem(), p}
	to, err := fs.Create("file", vfs.WriteCategoryUnspecified)
	check(t, err)
	_, err = to.Write(make([]byte, 2*pacedBytes))
	check(t, err)
	check(t, to.Close())
	from, err := fs.Open("file")
	check(t, err)
	_, err = from.ReadAt(make([]byte, 2*pacedBytes), 0)
	check(t, err)
	check(t, from.Close())
	if n := seen.counts[flushes].Load() + seen.counts[others].Load(); n != 0 {
		t.Errorf("%d pauses", n)
	}
}
