//go:build !wasip1

package state

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/logstore"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/fsm/store"
)

// Fork is a copy of the state of a stopped node. A backup changes the copy, and never the node's own files.
type Fork struct {
	files   *State // not open: it has only the copy's directory
	current current
	logDir  string
	// LogDamage says why CatchUp or Salvage may have missed entries at the end of the node's log.
	LogDamage error
}

// NewFork copies the state in the directory source to target, which may be inside source. No process
// may use the state meanwhile. logDir has the node's log.
func NewFork(source, target, logDir string) (f *Fork, err error) {
	if err := copyFiles(source, target); err != nil {
		return nil, fmt.Errorf("copy state: %w", err)
	}
	f = &Fork{files: &State{dir: target, disk: defaultDisk()}, logDir: logDir}
	f.current, err = f.files.readCurrent()
	if stores, _ := fs.Glob(os.DirFS(target), storePrefix+"*"); store.IsDamage(err) && len(stores) == 1 { // CURRENT can only have named this one
		f.current = current{}
		if _, err = fmt.Sscanf(stores[0], storePrefix+"%d", &f.current.Store); err == nil {
			err = f.files.writeCurrent(f.current)
		}
	}
	if err != nil {
		return nil, err
	}
	return f, f.files.removeLeftovers(f.current)
}

// copyFiles makes hard links to the files that never change: Pebble's tables (.sst), the index of keys
// (.index), and the row files of release 0.1.0 (.rows). It leaves out Pebble's OPTIONS, which a store opens
// without, and the notes of damage, because a backup checks everything itself. It also leaves out
// what others keep in source, which may be a link to a whole volume.
func copyFiles(source, target string) error {
	return filepath.WalkDir(source+"/", func(path string, e fs.DirEntry, err error) error { // the slash follows a link
		if err != nil {
			return err
		}
		name, err := filepath.Rel(source, path)
		if err != nil {
			return err
		}
		foreign := name != "." && !ownName.MatchString(name)
		if filepath.Dir(name) != "." {
			foreign = e.IsDir() // a store has only files
		}
		into := filepath.Join(target, name)
		switch {
		case path == target, foreign && e.IsDir():
			return fs.SkipDir
		case foreign, e.Name() == damagedFile, e.Name() == reportFile, strings.HasPrefix(e.Name(), "OPTIONS-"):
			return nil
		case e.IsDir():
			return os.MkdirAll(into, 0o700)
		case slices.Contains([]string{".sst", ".index", ".rows"}, filepath.Ext(path)):
			return os.Link(path, into)
		}
		data, err := os.ReadFile(path)
		if err != nil && !store.IsDamage(err) { // a file with a bad sector counts as truncated there
			return err
		}
		return os.WriteFile(into, data, 0o600)
	})
}

// StoreDir returns the directory of the copy's store.
func (f *Fork) StoreDir() string { return f.files.storeDir(f.current.Store) }

// CatchUp applies the rest of the log to s, which is the opened copy. ctx must end if s fails.
func (f *Fork) CatchUp(ctx context.Context, s *State) error {
	return f.readLog(ctx, s.Meta(), func(entry *raft.Log) error {
		s.Apply(entry)
		return nil
	})
}

// readLog calls apply with the entries for the state machine that come after meta.
func (f *Fork) readLog(ctx context.Context, meta *fsm.Meta, apply func(*raft.Log) error) (err error) {
	end := logstore.StateEnd{Index: meta.AppliedIndex, Term: meta.AppliedTerm, Installed: f.current.Installed == meta.AppliedIndex}
	f.LogDamage, err = logstore.ReadStopped(f.logDir, end, func(entry *raft.Log) error {
		if entry.Type != raft.LogCommand && entry.Type != raft.LogConfiguration {
			return nil
		}
		return cmp.Or(apply(entry), ctx.Err())
	})
	if store.IsEnvironmental(f.LogDamage) {
		return f.LogDamage
	}
	// No log replaces a store that came from a snapshot at entry 120. Even if it has entries 1 to 150, it is the
	// log from before the snapshot, and its last 50 may be those of a leader that was cut off.
	if f.LogDamage == nil && end.Index < f.current.Installed {
		f.LogDamage = fmt.Errorf("the store has lost a snapshot that reached entry %d, and the Raft log is older than that snapshot", f.current.Installed)
	}
	return cmp.Or(err, ctx.Err())
}

// Salvage replaces the copy's damaged store by a new one. That has all that is readable, and the rest of
// the log. fsm.Salvage says what becomes of the lost keys. After a call of onFatal, Salvage may never return.
func (f *Fork) Salvage(ctx context.Context, onFatal func(error)) (loss fsm.Loss, err error) {
	damaged, err := store.OpenDamaged(f.StoreDir())
	if err != nil {
		return loss, err
	}
	defer damaged.Close()
	f.current.Store++
	into, err := f.files.disk.Open(f.StoreDir(), StoreOptions{OnFatal: onFatal})
	if err != nil {
		return loss, err
	}
	defer func() { err = errors.Join(err, into.Close()) }()
	into.Hurry()

	salvage, err := fsm.NewSalvage(into, func(yield func(fsm.Pair, error) bool) {
		for p, err := range damaged.Readable() {
			if !yield(p, cmp.Or(ctx.Err(), err)) {
				return
			}
		}
	})
	if err != nil {
		return loss, err
	}
	err = f.readLog(ctx, salvage.Meta(), func(entry *raft.Log) error { return salvage.Apply(convert([]*raft.Log{entry})[0]) })
	if err != nil {
		return loss, err
	}
	if loss, err = salvage.Finish(); err != nil {
		return loss, err
	}
	return loss, errors.Join(into.Sync(), f.files.writeCurrent(f.current))
}
