//go:build !wasip1

package datadir

import (
	"log/slog"
	"slices"

	"github.com/onced/onced/cluster/logstore"
	"github.com/onced/onced/cluster/state"
)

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
