package store

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/onced/onced/internal/tests/eventually"
)

// rewrite writes all rows of a store again, into several tables that overlap, and does not compact
// them.
func rewrite(t *testing.T, fs vfs.FS, dir string, tables int) {
	t.Helper()
	o := PebbleOptions{FS: fs}.pebble(&pebbleEvents{})
	o.DisableAutomaticCompactions = true
	db, err := pebble.Open(dir, o)
	check(t, err)
	for range tables {
		for p, err := range scanRange(db, nil, nil) {
			check(t, errors.Join(err, db.Set(p.Key, p.Value, pebble.NoSync)))
		}
		check(t, db.Flush())
	}
	check(t, db.Close())
}

func TestOpenWaitsForNoCompaction(t *testing.T) {
	fs := vfs.NewMem()
	s, err := OpenPebble("db", PebbleOptions{FS: fs})
	check(t, err)
	putMany(t, s, 0, 199)
	check(t, s.Sync())
	check(t, s.Close())
	rewrite(t, fs, "db", 5)

	var kinds atomic.Int64
	open, compacting := make(chan struct{}), make(chan struct{}, 1)
	openPebble(t, "db", PebbleOptions{FS: fs, Pace: func() func(int64) {
		if kinds.Add(1) == 1 { // flushes
			return func(int64) {}
		}
		return func(int64) {
			select {
			case <-open:
			case <-time.After(30 * time.Second): // or both would wait for ever
				t.Error("the store waits for a compaction before it is open")
			}
			select {
			case compacting <- struct{}{}:
			default:
			}
		}
	}})
	close(open)
	<-compacting
}

func TestAStoreGoesOnAfterACompactionHasMetDamageUntilFlushesPileUp(t *testing.T) {
	reports := make(chan error, 1000)
	p := openPebble(t, t.TempDir(), PebbleOptions{OnDamage: func(err error) { reports <- err }})
	flush := func() error { // a file from "a" to "aa", which overlaps all earlier ones
		b := p.Batch()
		b.Set([]byte("a"), []byte(rand.Text()))
		b.Set([]byte("aa"), bytes.Repeat([]byte(rand.Text()), 10))
		return errors.Join(b.Commit(), p.Sync())
	}
	p.events.compactions.open.Store(false)
	check(t, flush())
	tables, err := p.tableFiles()
	check(t, err)
	path := fmt.Sprintf("%s/%s.sst", p.dir, tables[0].BackingSSTNum)
	content, err := os.ReadFile(path)
	check(t, err)
	content[10] ^= 1
	check(t, os.WriteFile(path, content, 0o600))
	check(t, errors.Join(flush(), flush()))
	p.events.compactions.start()
	if err := <-reports; !errors.Is(err, ErrCorrupt) {
		t.Fatal(err)
	}
	<-reports // that of the compaction, after that of the block
	flushes := 3
	for err = nil; err == nil && flushes < 200; flushes++ {
		err = flush()
	}
	if !errors.Is(err, ErrCorrupt) || flushes < maxStuck || len(reports) > 4*flushes {
		t.Errorf("after %d flushes and %d reports: %v", flushes, len(reports), err)
	}
}

// A read can fail once although the file is intact. Later, flushes may pile up for another reason.
func TestAScrubThatFindsNothingEndsTheDamageThatACompactionHasMet(t *testing.T) {
	p := openPebble(t, t.TempDir(), PebbleOptions{OnDamage: func(error) {}})
	p.events.compactions.open.Store(false)
	for range maxStuck {
		fill(t, p, "a", rand.Text(), "aa", rand.Text())
		check(t, p.Sync())
	}
	p.events.listener().CompactionEnd(pebble.CompactionInfo{Err: pebble.ErrCorruption})
	if err := p.checkStuck(); !errors.Is(err, ErrCorrupt) {
		t.Fatalf("before the scrub: %v", err)
	}
	check(t, p.Scrub(func(int) error { return nil }, func(err error) { t.Error(err) }))
	check(t, p.checkStuck())
}

// Expiry deletes most keys unread (fsm/standalone.go), so the compaction that drops one may be the first to read it.
func TestACompactionReportsTheDamageOfAKeyThatWasDeletedUnread(t *testing.T) {
	reports := make(chan error, 1000)
	p := openPebble(t, t.TempDir(), PebbleOptions{OnDamage: func(err error) { reports <- err }})
	p.events.compactions.open.Store(false)
	value := make([]byte, 9<<10) // a block of its own, and most of its file
	rand.Read(value)
	fill(t, p, "r-expired", string(value), "r-live", "value")
	check(t, p.Sync())
	tables, err := p.tableFiles()
	check(t, err)
	for _, table := range tables {
		if table.Smallest.UserKey[0] == tableGeneration {
			flipMiddle(t, fmt.Sprintf("%s/%s.sst", p.dir, table.BackingSSTNum))
		}
	}

	b := p.Batch()
	b.DeleteStored([]byte("r-expired"), len(value), 0)
	check(t, errors.Join(b.Commit(), p.Sync()))
	if len(reports) > 0 {
		t.Fatalf("the deletion has read the key: %v", <-reports)
	}

	p.events.compactions.start()
	if err := <-reports; !errors.Is(err, ErrCorrupt) {
		t.Fatal(err)
	}
	fill(t, p, "r-new", "value")
	for key, want := range map[string]string{"r-expired": "", "r-live": "value", "r-new": "value"} {
		if got, err := p.Get([]byte(key)); err != nil || string(got) != want {
			t.Errorf("%s is %.20q, %v, want %q", key, got, err, want)
		}
	}
}

// As with resources: each flush has ordered keys, beside a key that every batch changes.
func TestLargeFilesThatOverlapNoOthersAreNotRewritten(t *testing.T) {
	const flushes, values, valueBytes = 4, 100, maxWidenedBytes / 100
	p := openPebble(t, "store", PebbleOptions{FS: vfs.NewMem()})
	value := make([]byte, valueBytes)
	for flush := range flushes {
		b := p.Batch()
		b.Set([]byte("m"), []byte(rand.Text()))
		for i := range values {
			rand.Read(value)
			b.Set(fmt.Appendf(nil, "o%05d", flush*values+i), value)
		}
		check(t, errors.Join(b.Commit(), p.Sync()))
		eventually.True(t, "the compactions to end", func() bool {
			m := p.db.Metrics()
			return m.Levels[0].Sublevels < 2 && m.Compact.NumInProgress == 0
		})
	}
	if rewritten := p.db.Metrics().Total().TableBytesCompacted; p.Compactions() == 0 || rewritten > valueBytes {
		t.Errorf("%d compactions have rewritten %d bytes", p.Compactions(), rewritten)
	}
}
