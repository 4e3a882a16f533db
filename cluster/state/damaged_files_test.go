package state

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/onced/onced/fsm/store"
	"github.com/onced/onced/internal/tests/virtual"
)

// settled returns a state without background work, and the directory of its store. All tables are from
// one flush, so they have Bloom filters. Call it in virtual time.
func settled(t *testing.T) (s *State, storeDir string) {
	t.Helper()
	o := options(t)
	o.Disk = Files(store.PebbleOptions{}) // one generation, so nothing is indexed
	s, err := Open(filepath.Join(t.TempDir(), "state"), o)
	check(t, err)
	t.Cleanup(func() { check(t, s.Close()) })
	s.ApplyBatch(journal(t, 1, 50))
	check(t, s.sync())
	synctest.Wait()
	return s, s.storeDir(1)
}

func inDir(t *testing.T, dir, pattern string) []string {
	t.Helper()
	paths, _ := filepath.Glob(filepath.Join(dir, pattern))
	if len(paths) == 0 {
		t.Fatalf("there is no %s", pattern)
	}
	return paths
}

func flipBit(t *testing.T, path string, at uint64) {
	t.Helper()
	data, err := os.ReadFile(path)
	check(t, err)
	data[at] ^= 1
	check(t, os.WriteFile(path, data, 0o600))
}

// flipFilter flips a bit in the Bloom filter of a table with records, which opening the store does not read.
func flipFilter(t *testing.T, store string) {
	t.Helper()
	for _, table := range slices.Backward(inDir(t, store, "*.sst")) {
		data, err := os.ReadFile(table)
		check(t, err)
		readable, err := sstable.NewSimpleReadable(vfs.NewMemFile(data))
		check(t, err)
		r, err := sstable.NewReader(t.Context(), readable, sstable.ReaderOptions{})
		check(t, err)
		layout, err := r.Layout()
		check(t, errors.Join(err, r.Close()))
		if len(layout.Filter) > 0 && bytes.Contains(data, []byte("rdefault")) {
			flipBit(t, table, layout.Filter[0].Offset)
			return
		}
	}
	t.Fatal("no table with records has a filter")
}

// wantUnsendable checks that s sends no snapshot, reports damage, and asks for another leader.
func wantUnsendable(t *testing.T, s *State) {
	t.Helper()
	handsOver := false
	s.opts.OnUnsendable = func() { handsOver = true }
	_, content, err := s.Open(currentID)
	if err == nil {
		check(t, content.Close())
	}
	if !errors.Is(err, store.ErrCorrupt) || !s.FoundDamage() || !handsOver {
		t.Errorf("error %v, found damage: %t, hands over: %t", err, s.FoundDamage(), handsOver)
	}
}

func TestADamagedFilterIsNotSent(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s, store := settled(t)
		flipFilter(t, store)
		wantUnsendable(t, s)
	})
}

// Nodes of release 0.15.0 and older send such snapshots, and take such backups.
func TestADamagedFilterIsNotInstalledButIsRestored(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		source, _ := settled(t)
		content, _, err := pack(spoiled(t, source, func(dir string) { flipFilter(t, dir) }))
		check(t, err)
		data, err := io.ReadAll(content)
		check(t, errors.Join(err, content.Close()))
		target := openState(t, filepath.Join(t.TempDir(), "target"))
		if _, err := deliver(target, describe(currentID, source.Meta()), data); !errors.Is(err, store.ErrCorrupt) || target.FoundDamage() {
			t.Errorf("error %v, and the receiver counts as damaged: %t", err, target.FoundDamage())
		}
		check(t, Load(filepath.Join(t.TempDir(), "loaded"), bytes.NewReader(data)))
	})
}

func TestAStoreThatCannotBeCopiedIsDamaged(t *testing.T) {
	flip := func(t *testing.T, path string) { flipBit(t, path, 40) }
	remove := func(t *testing.T, path string) { check(t, os.Remove(path)) }
	truncate := func(t *testing.T, path string) { check(t, os.Truncate(path, 20)) }
	empty := func(t *testing.T, path string) { check(t, os.Truncate(path, 0)) }
	for _, c := range []struct {
		name, file string
		damage     func(t *testing.T, path string)
	}{
		{"a changed manifest", "MANIFEST-*", flip},
		{"a truncated manifest", "MANIFEST-*", truncate},
		{"an empty manifest", "MANIFEST-*", empty},
		{"a missing manifest", "MANIFEST-*", remove},
		{"a truncated table", "*.sst", truncate},
		{"a missing table", "*.sst", remove},
	} {
		virtual.Run(t, c.name, func(t *testing.T) {
			s, store := settled(t)
			c.damage(t, slices.Max(inDir(t, store, c.file)))
			wantUnsendable(t, s)
		})
	}
}
