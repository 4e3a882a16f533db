//go:build !wasip1

package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/onced/onced/cluster/logstore"
	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/cluster/state"
	"github.com/onced/onced/internal/durable"
)

// Path is a data directory. Its methods are those for storage of cluster.Platform, which explains them.
type Path string

func (p Path) join(name string) string { return filepath.Join(string(p), name) }

func (p Path) Dir(nodeID string) (*peer.Dir, error) {
	missing := func(name string) bool {
		_, err := os.Stat(p.join(name))
		return errors.Is(err, fs.ErrNotExist)
	}
	// Preflight would be too late: if the identity is lost too, OpenDir writes a new one.
	if missing(LogDir) && missing(StateDir) && !missing(startedName) {
		return nil, LostLogError(string(p), nodeID)
	}
	return peer.OpenDir(string(p), nodeID)
}

func (p Path) State(o state.Options) (*state.State, error) {
	return state.Open(p.join(StateDir), o)
}

func (p Path) Log(o logstore.Options) (*logstore.Store, error) {
	return logstore.Open(p.join(LogDir), o)
}

func (p Path) Stable() (*logstore.Stable, error) {
	return logstore.OpenStable(p.join(LogDir))
}

func (p Path) Started() (bool, error) {
	_, err := os.Stat(p.join(startedName))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("check data directory: %w", err)
	}
	return true, nil
}

func (p Path) MarkStarted() error {
	return durable.WriteFile(p.join(startedName), nil)
}

// DiskFree agrees with df. Pebble knows the unit in which each system counts free blocks: on Linux it is
// f_frsize, which is 4 KiB on virtiofs, where f_bsize is 1 MiB.
func (p Path) DiskFree() *int64 {
	disk, err := vfs.Default.GetDiskUsage(string(p))
	if err != nil {
		return nil
	}
	return new(int64(disk.AvailBytes))
}

func (p Path) Files() []string {
	return append(logstore.Files(p.join(LogDir)), p.join(StateDir))
}

// Preflight makes the checks of cluster.Open on stores that are open only for reading.
// Once opened for writing, Pebble and raft-wal create the files that they miss, and delete those that they do not list.
func (p Path) Preflight(nodeID string, restored bool, log *slog.Logger) error {
	statePath, logPath := p.join(StateDir), p.join(LogDir)
	names := slices.DeleteFunc(state.ForeignNames(statePath), func(name string) bool { return name == "lost+found" })
	if len(names) > 0 {
		log.Warn("the state directory has files that onced neither uses nor deletes: move them elsewhere", "dir", statePath, "names", names)
	}
	if err := state.Preflight(statePath, logPath, log); err != nil {
		return err
	}
	end, err := state.ReadEnd(statePath, restored)
	if err != nil {
		return err
	}
	logs, err := logstore.OpenReadOnly(logPath)
	if err != nil {
		return err
	}
	defer logs.Close() // only read
	replaced, err := end.CheckLog(logs)
	if err == nil && !replaced {
		err = VerifyLog(logs, end.Index, nil)
	}
	if err != nil {
		return err
	}
	hasTerm, err := logstore.CheckStable(logPath)
	if err != nil {
		return err
	}
	if started, err := p.Started(); err != nil || !started {
		return err
	}
	last, err := logs.LastIndex()
	if err == nil && (last == 0 || replaced) && (!hasTerm || end.Index == 0) { // checkStarted in cluster says why
		return LostLogError(string(p), nodeID)
	}
	return err
}
