package cluster

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/datadir"
	"github.com/onced/onced/cluster/logstore"
	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/cluster/state"
)

// storage is what a node keeps on disk: its identity (dir), the replicated state, raft's log, and raft's
// term and vote (stable). open gets these stores from Config.Platform.
type storage struct {
	cfg    Config
	dir    *peer.Dir
	state  *state.State
	logs   *logstore.Store
	stable StableStore
	opened []io.Closer // the stores above, in the order of opening
	// marked is true once Platform.MarkStarted was called (checkStarted says why). It needs no lock: first
	// only the goroutine that starts raft uses it, and then only the one that applies entries.
	marked bool
}

// open opens the stores, and visits each entry of the log that the state does not have yet. Call
// close after an error too.
func (s *storage) open(stateOptions state.Options, logOptions logstore.Options, visit func(*raft.Log) error) (err error) {
	platform := s.cfg.Platform
	if s.dir, err = platform.Dir(s.cfg.NodeID); err != nil {
		return err
	}
	s.opened = append(s.opened, s.dir)
	if err := platform.Preflight(s.cfg.NodeID, s.dir.Seeded(), stateOptions.Log); err != nil {
		return err
	}
	if s.state, err = platform.State(stateOptions); err != nil {
		return err
	}
	s.opened = append(s.opened, s.state)
	retention := retention{neededFrom: s.state.NeededFrom, log: stateOptions.Log}
	logOptions.NeededFrom = func() (uint64, bool) { return retention.keepFrom(s.logs.Appended(), platform.DiskFree()) }
	if s.logs, err = platform.Log(logOptions); err != nil {
		return err
	}
	s.opened = append(s.opened, s.logs)
	if err := s.checkLog(visit); err != nil {
		return err
	}
	if s.stable, err = platform.Stable(); err != nil {
		return err
	}
	s.opened = append(s.opened, s.stable)
	return nil
}

func (s *storage) close() (err error) {
	for _, store := range slices.Backward(s.opened) {
		err = errors.Join(err, store.Close())
	}
	return err
}

// checkLog checks that the log can be read, and that it continues where the state ends. Otherwise
// raft would panic when it starts, or apply the wrong entries. It visits each entry after the state.
func (s *storage) checkLog(visit func(*raft.Log) error) error {
	if err := s.state.CheckLog(s.logs); err != nil {
		return err
	}
	// Raft may need the term of the state's last entry, even if the log no longer has that.
	s.logs.SetLastIncluded(s.state.LastIncluded)
	return datadir.VerifyLog(s.logs, s.state.Applied(), visit)
}

// checkStarted refuses a data directory that still has its identity, but has lost its log. Such a
// node could vote twice in one term, and would count as having entries that it has lost. The
// identity does not show the loss. So the directory is marked once raft has stored something in it.
//
// The log is lost if raft's files are those of a node that never ran, or if log and state are both
// empty. An empty log alone is no loss: a node may be killed right after it has restored a backup,
// or installed a snapshot.
func (s *storage) checkStarted(stable raft.StableStore) error {
	started, err := s.cfg.Platform.Started()
	if err != nil || !started {
		return err
	}
	ran, err := raft.HasExistingState(s.logs, stable, raft.NewDiscardSnapshotStore())
	last, lastErr := s.logs.LastIndex()
	if err := errors.Join(err, lastErr); err != nil {
		return fmt.Errorf("check data directory: %w", err)
	}
	if !ran || last == 0 && s.state.Applied() == 0 {
		return datadir.LostLogError(s.cfg.DataDir, s.cfg.NodeID)
	}
	s.marked = true
	return nil
}

func (s *storage) markStarted() error {
	if s.marked {
		return nil
	}
	if err := s.cfg.Platform.MarkStarted(); err != nil {
		return fmt.Errorf("mark data directory: %w", err)
	}
	s.marked = true
	return nil
}
