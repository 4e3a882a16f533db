//go:build !wasip1

package state

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"

	"github.com/onced/onced/cluster/logstore"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/fsm/store"
)

// This file checks a state before Open, and changes nothing.

// ReadEnd returns where the state in dir would end after Open, or the error of Open. restored is set if Load
// has made the state.
func ReadEnd(dir string, restored bool) (End, error) {
	files := &State{dir: dir, disk: defaultDisk()}
	var meta *fsm.Meta
	c, err := files.readCurrent()
	if err == nil {
		meta, err = readMeta(files.storeDir(c.Store))
	}
	if err == nil && restored && meta.AppliedIndex == 0 {
		err = checkLoaded(c.Installed, meta)
	}
	if err != nil {
		return End{}, fmt.Errorf("open state %s: %w", dir, err)
	}
	return End{meta.AppliedIndex, meta.AppliedTerm, c.Installed}, nil
}

func readMeta(storeDir string) (meta *fsm.Meta, err error) {
	if _, err := os.ReadDir(storeDir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if !hasFiles(storeDir, store.ManifestMarker) {
		return new(fsm.Meta), nil // it opens as a new store
	}
	o := StoreOptions{ReadOnly: true, CacheBytes: 1 << 20, OnDamage: func(error) {}} // a read that needs damaged data fails
	err = withMachine(defaultDisk(), storeDir, o, func(_ Store, m *fsm.Machine) error {
		meta = m.Meta()
		return nil
	})
	return meta, err
}

// Preflight returns an error if Open would delete the only copy of some keys. logDir has the node's Raft log.
//
// Pebble deletes every table file that its MANIFEST does not list. It reads that list up to the first damage, and
// takes a store without the empty file marker.manifest.* for a new one. So a store that had reached entry 900 may
// open at entry 500, or at 0. That is harmless only if the log can replay entries 501 to 900, or 1 to 900.
//
// A crash may leave a partial last record in the MANIFEST, but never leads to the error, because the log is trimmed
// only up to what the MANIFEST has on disk.
func Preflight(dir, logDir string, log *slog.Logger) error {
	if !hasFiles(dir, storePrefix+"*/*.sst") {
		return nil
	}
	files := &State{dir: dir, disk: defaultDisk()}
	c, err := files.readCurrent()
	if err != nil {
		return nil // ReadEnd reports it
	}
	storeDir := files.storeDir(c.Store)
	damage := store.CheckManifest(storeDir)
	if damage == nil || !hasFiles(storeDir, "*.sst") {
		return nil
	}
	hasMarker := hasFiles(storeDir, store.ManifestMarker)
	switch err := checkReplay(storeDir, hasMarker, c.Installed, logDir); {
	case err == nil:
		log.Warn("the store's list of files is incomplete, so its missing writes are replayed from the Raft log", "reason", damage)
		return nil
	case store.IsEnvironmental(err), errors.Is(err, fsm.ErrLaterRelease):
		return fmt.Errorf("open state %s: %w", dir, err)
	default:
		log.Error("the Raft log cannot restore the store", "error", err)
		return fmt.Errorf("open state: %w: %w. Nothing was deleted: see \"A list of files is missing\" in docs/runbook.md", store.ErrCorrupt, damage)
	}
}

// checkReplay returns an error unless the log continues where the store would open. installed is as in current.
func checkReplay(storeDir string, hasMarker bool, installed uint64, logDir string) error {
	var applied uint64
	if hasMarker {
		data, err := store.OpenDamaged(storeDir)
		if err != nil {
			return err
		}
		machine, err := fsm.Open(data)
		if err = errors.Join(err, data.Close()); err != nil {
			return err
		}
		applied = machine.Meta().AppliedIndex
	}
	if applied < installed {
		return fmt.Errorf("the entries up to %d came from a snapshot or a backup", installed)
	}
	log, err := logstore.OpenReadOnly(logDir)
	if err != nil {
		return err
	}
	last, err := log.LastIndex()
	if err == nil && last == 0 && !hasMarker {
		err = errors.New("the log is empty")
	}
	return errors.Join(err, log.Verify(applied+1, nil), log.Close())
}

func hasFiles(dir, pattern string) bool {
	names, _ := fs.Glob(os.DirFS(dir), pattern) // it fails only for a bad pattern
	return len(names) > 0
}
