//go:build !wasip1

package store

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"testing"
)

// copyHas reports whether a file of a checkpoint has text.
func copyHas(t *testing.T, p *Pebble, text string) bool {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "copy")
	check(t, p.Checkpoint(dir))
	files, err := filepath.Glob(filepath.Join(dir, "*"))
	check(t, err)
	for _, file := range files {
		data, err := os.ReadFile(file)
		if check(t, err); bytes.Contains(data, []byte(text[:12])) || bytes.Contains(data, []byte(text[14:])) { // compression may split it
			return true
		}
	}
	return false
}

func erase(t *testing.T, p *Pebble, key, prefix string) {
	t.Helper()
	b := p.Batch()
	b.Delete([]byte(key))
	b.Erase([]byte(prefix), 1)
	check(t, b.Commit())
}

func TestPurgeRemovesErasedValuesFromTheFiles(t *testing.T) {
	for name, do := range map[string]func(t *testing.T, p *Pebble, secret string){
		"a deleted key": func(t *testing.T, p *Pebble, _ string) { erase(t, p, "o015", "o015") },
		"an overwritten key": func(t *testing.T, p *Pebble, _ string) {
			b := p.Batch()
			b.Set([]byte("o015"), []byte("nothing"))
			b.Erase([]byte("o015"), 1)
			check(t, b.Commit())
		},
		"a key that has moved": func(t *testing.T, p *Pebble, secret string) {
			fill(t, p, "o015", secret)
			check(t, p.Sync())
			erase(t, p, "o015", "o015")
		},
		"a key that is known by a prefix": func(t *testing.T, p *Pebble, _ string) { erase(t, p, "o015", "o0") },
		"a generation that is dropped": func(t *testing.T, p *Pebble, _ string) {
			for i := 10; i < 20; i++ {
				erase(t, p, fmt.Sprintf("o%03d", i), "o015")
			}
			fill(t, p, "r", "the next batch deletes the generation's range")
		},
		"beside a scan": func(t *testing.T, p *Pebble, _ string) {
			next, stop := iter.Pull2(p.Scan([]byte("o"), nil))
			defer stop()
			next()
			erase(t, p, "o015", "o015")
			check(t, p.Purge(t.Context()))
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir, options, secret := t.TempDir(), PebbleOptions{GenerationKeys: 10}, rand.Text()
			p, err := OpenPebble(dir, options)
			check(t, err)
			for i := range 100 {
				fill(t, p, fmt.Sprintf("o%03d", i), map[bool]string{true: secret, false: rand.Text()}[i == 15])
			}
			check(t, p.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false))
			if !copyHas(t, p, secret) {
				t.Fatal("the value is not found in the files")
			}
			do(t, p, secret)
			check(t, p.Sync())
			check(t, p.Close())

			p = openPebble(t, dir, options)
			check(t, p.Purge(t.Context()))
			if copyHas(t, p, secret) {
				t.Error("a file still has the value")
			}
			for mark := range scanRange(p.db, []byte{tableSeed, 0}, []byte{tableSeed + 1}) {
				t.Errorf("the mark %q is left", mark.Key)
			}
		})
	}
}

func TestPurgeLeavesOtherFilesAlone(t *testing.T) {
	p, deleted := openPebble(t, t.TempDir(), PebbleOptions{GenerationKeys: 10}), rand.Text()
	for i := range 100 {
		fill(t, p, fmt.Sprintf("o%03d", i), map[bool]string{true: deleted, false: rand.Text()}[i == 55])
	}
	check(t, p.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false))
	erase(t, p, "o055", "o015")
	erase(t, p, "o015", "o015")
	check(t, p.Purge(t.Context()))
	if !copyHas(t, p, deleted) {
		t.Error("a generation without an erased key was rewritten")
	}
}
