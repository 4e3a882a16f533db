//go:build !wasip1

package state

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"syscall"

	"github.com/onced/onced/cluster/logstore"
	"github.com/onced/onced/fsm"
)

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
		return nil // Open reports it
	}
	store := files.storeDir(c.Store)
	damage := fsm.CheckManifest(store)
	if damage == nil || !hasFiles(store, "*.sst") {
		return nil
	}
	hasMarker := hasFiles(store, fsm.ManifestMarker)
	switch err := checkReplay(store, hasMarker, c.Installed, logDir); {
	case err == nil:
		log.Warn("the store's list of files is incomplete, so its missing writes are replayed from the Raft log", "reason", damage)
		return nil
	case hasMarker && (errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)):
		return nil // a full disk may have cut the last record off, and Open frees the space that the log needs
	case fsm.IsEnvironmental(err), errors.Is(err, fsm.ErrLaterRelease):
		return fmt.Errorf("open state %s: %w", dir, err)
	default:
		log.Error("the Raft log cannot restore the store", "error", err)
		return fmt.Errorf("open state: %w: %w. Nothing was deleted: see \"A list of files is missing\" in docs/runbook.md", fsm.ErrCorrupt, damage)
	}
}

// checkReplay returns an error unless the log continues where the store would open. installed is as in current.
func checkReplay(store string, hasMarker bool, installed uint64, logDir string) error {
	var applied uint64
	if hasMarker {
		data, err := fsm.OpenDamaged(store)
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
	log, err := logstore.Open(logDir, logstore.Options{})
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
