//go:build !wasip1

package store

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// A false alarm would have an operator replace a healthy node.
func TestAScrubTakesNeitherDeletedFilesNorItsOwnEndForDamage(t *testing.T) {
	p := openPebble(t, "db", PebbleOptions{FS: vfs.NewMem(), GenerationKeys: 10})
	value := make([]byte, 20<<10)
	for i := range 40 {
		rand.Read(value)
		fill(t, p, fmt.Sprint("r", i), string(value))
	}
	check(t, p.Sync())
	falseAlarm := func(err error) { t.Error(err) }
	reads, read := 0, 0
	check(t, p.Scrub(func(n int) error { reads, read = reads+1, read+n; return nil }, falseAlarm))
	if read < 40*len(value) {
		t.Errorf("it has read only %d bytes", read)
	}

	stop := errors.New("stop")
	for stopAt := range reads {
		done := 0
		err := p.Scrub(func(int) error {
			if done++; done > stopAt {
				return stop
			}
			return nil
		}, falseAlarm)
		if !errors.Is(err, stop) || errors.Is(err, ErrCorrupt) {
			t.Fatalf("stopped at read %d, it says %v", stopAt, err)
		}
	}

	deleted := false
	check(t, p.Scrub(func(int) error {
		if !deleted {
			deleted = true
			b := p.Batch()
			for i := range 40 {
				b.Delete(fmt.Append(nil, "r", i))
			}
			check(t, b.Commit())
			check(t, p.Reclaim(t.Context(), 0, 0))
			p.db.TestOnlyWaitForCleaning()
		}
		return nil
	}, falseAlarm))
}

// failingFS has a file that the disk cannot read.
type failingFS struct {
	vfs.FS
	unreadable *string
}

func (fs failingFS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, options...)
	if name == *fs.unreadable {
		f = failingFile{f}
	}
	return f, err
}

type failingFile struct{ vfs.File }

func (failingFile) ReadAt([]byte, int64) (int, error) {
	return 0, &os.PathError{Op: "read", Err: syscall.EILSEQ} // a direct read gets the device's own error
}

// withTables returns a store on disk whose keys r0 to r39 are in four files or more, and the paths of those.
func withTables(t *testing.T, fs vfs.FS) (p *Pebble, paths []string) {
	p = openPebble(t, t.TempDir(), PebbleOptions{FS: fs, GenerationKeys: 10})
	value := make([]byte, 20<<10)
	for i := range 40 {
		rand.Read(value)
		fill(t, p, fmt.Sprint("r", i), string(value))
	}
	check(t, p.Sync())
	check(t, p.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false)) // so that no compaction meets the damage
	tables, err := p.tableFiles()
	check(t, err)
	for _, table := range tables {
		if table.Smallest.UserKey[0] == tableGeneration {
			paths = append(paths, fmt.Sprintf("%s/%s.sst", p.dir, table.BackingSSTNum))
		}
	}
	return p, paths
}

func flipMiddle(t *testing.T, path string) {
	content, err := os.ReadFile(path)
	check(t, err)
	content[len(content)/2] ^= 1
	check(t, os.WriteFile(path, content, 0o600))
}

func TestAScrubReportsEachUnreadableMissingOrCorruptFile(t *testing.T) {
	fs := failingFS{vfs.Default, new(string)}
	p, paths := withTables(t, fs)
	*fs.unreadable = paths[0]
	check(t, os.Remove(paths[1]))
	flipMiddle(t, paths[2])
	var found []error
	check(t, p.Scrub(func(int) error { return nil }, func(err error) { found = append(found, err) }))
	if len(found) != 3 {
		t.Fatalf("it has found %v", found)
	}
	for i, err := range found {
		if !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), paths[i]) {
			t.Errorf("of %s it says %v", paths[i], err)
		}
	}
}
