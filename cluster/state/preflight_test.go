package state

import (
	"errors"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/onced/onced/cluster/logstore"
	"github.com/onced/onced/fsm/store"
)

// logOf returns the directory of a log with these entries of journal.
func logOf(t *testing.T, first, last uint64) string {
	dir := t.TempDir()
	log, err := logstore.Open(dir, logstore.Options{SegmentBytes: 64 << 10})
	check(t, err)
	if first <= last {
		check(t, log.StoreLogs(journal(t, first, last)))
	}
	check(t, log.Close())
	return dir
}

// cutOff removes the last byte of a file.
func cutOff(path string) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	return os.Truncate(path, info.Size()-1)
}

// The store has entries 1 to 8.
func TestAStartDeletesOnlyTablesThatTheLogCanReplace(t *testing.T) {
	origin := t.TempDir()
	s, err := Open(origin, options(t))
	check(t, err)
	s.ApplyBatch(journal(t, 1, 8))
	persist(t, s, 8, 1)
	check(t, s.Close())
	cutInFlush := func(path string) error { return os.Truncate(path, 100) } // within the second record
	for name, c := range map[string]struct {
		file      string
		damage    func(path string) error
		logBegins uint64
		installed uint64
		refusal   string
	}{
		"no marker, whole log":       {"marker.*", os.Remove, 1, 0, ""},
		"no marker, trimmed log":     {"marker.manifest.*", os.Remove, 2, 0, "marker.manifest.* is missing"},
		"no marker, empty log":       {"marker.manifest.*", os.Remove, 9, 0, "marker.manifest.* is missing"},
		"no marker after a snapshot": {"marker.manifest.*", os.Remove, 1, 4, "marker.manifest.* is missing"},
		"no format":                  {"marker.format-version.*", os.Remove, 2, 0, "marker.format-version.* is missing"},
		"crash in a flush":           {"MANIFEST-*", cutInFlush, 1, 0, ""},
		"crash of a new node":        {"MANIFEST-*", cutInFlush, 9, 0, ""},
		"lost record":                {"MANIFEST-*", cutInFlush, 2, 0, "MANIFEST-000001 is damaged"},
	} {
		t.Run(name, func(t *testing.T) {
			copied := &State{dir: t.TempDir(), disk: defaultDisk()}
			check(t, os.CopyFS(copied.dir, os.DirFS(origin)))
			check(t, copied.writeCurrent(current{Store: 1, Installed: c.installed}))
			paths, err := filepath.Glob(copied.inStore(1, c.file))
			check(t, err)
			for _, path := range paths {
				check(t, c.damage(path))
			}
			before := files(t, copied.storeDir(1))
			err = Preflight(copied.dir, logOf(t, c.logBegins, 8), slog.New(slog.NewTextHandler(t.Output(), nil)))
			if c.refusal == "" {
				check(t, err)
			} else if !errors.Is(err, store.ErrCorrupt) || !strings.Contains(err.Error(), c.refusal) {
				t.Errorf("the error is %v, want %s", err, c.refusal)
			}
			if after := files(t, copied.storeDir(1)); after != before {
				t.Errorf("the files have changed from %s to %s", before, after)
			}
		})
	}
}

// Before each sync of three starts, with their flushes and compactions, the node crashes. A write to a MANIFEST
// is then incomplete, and the log is trimmed as far as Raft may trim it.
func TestNoCrashMakesAStartRefuse(t *testing.T) {
	origin, disk := &State{dir: t.TempDir()}, vfs.NewCrashableMem()
	var synced, torn atomic.Uint64
	crashing := errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind != errorfs.OpFileSync {
			return nil
		}
		trimmed := synced.Load()
		log := logOf(t, trimmed+1, 12)
		for _, keptPercent := range []int{0, 100} { // a power cut, and kill -9
			left := &State{dir: t.TempDir(), disk: defaultDisk()}
			crashed := disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: keptPercent, RNG: rand.New(rand.NewPCG(1, 0))})
			_, err := vfs.Clone(crashed, vfs.Default, origin.storeDir(1), left.storeDir(1))
			if name := filepath.Base(op.Path); keptPercent > 0 && strings.HasPrefix(name, "MANIFEST") {
				torn.Add(1)
				err = errors.Join(err, cutOff(left.inStore(1, name)))
			}
			if err := errors.Join(err, left.writeCurrent(current{Store: 1}), Preflight(left.dir, log, slog.New(slog.DiscardHandler))); err != nil {
				t.Errorf("before the sync of %s, with %d %% of the unsynced data: %v", op.Path, keptPercent, err)
			}
		}
		return nil
	}))
	for _, last := range []uint64{4, 8, 12} {
		s, err := Open(origin.dir, Options{Disk: Files(store.PebbleOptions{FS: crashing})})
		check(t, err)
		for _, upTo := range []uint64{last - 2, last} {
			s.ApplyBatch(journal(t, upTo-1, upTo))
			persist(t, s, upTo, 1)
			synced.Store(upTo)
		}
		check(t, s.Close())
	}
	if torn.Load() < 6 {
		t.Errorf("only %d writes to a MANIFEST were cut off", torn.Load())
	}
}
