package cluster

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync/atomic"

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

// retention decides whether the log may grow beyond its usual size, for a follower that is receiving a snapshot.
// Without the entries after that snapshot, the follower needs another one, and may never catch up. But a full
// disk would stop this node. So the more the log has grown, the more disk must still be free:
//
//	the log has grown by   free disk that is needed to keep it
//	10 MiB                 296 MiB
//	1 GiB                  4.25 GiB
//	50 GiB                 5 GiB
type retention struct {
	neededFrom func() (index uint64, needed bool) // the first entry that a follower will need
	log        *slog.Logger
	trimmedAt  atomic.Int64 // the bytes that had been appended at the last trim while no follower needed any
}

const minFreeForLog, maxFreeForLog = 256 << 20, 5 << 30

// keepFrom is called whenever raft trims the log, and returns the first entry to keep for a follower. appended
// counts the bytes of all entries so far. free is nil if the free disk space is unknown.
func (r *retention) keepFrom(appended int64, free *int64) (index uint64, needed bool) {
	if index, needed = r.neededFrom(); !needed {
		r.trimmedAt.Store(appended)
		return 0, false
	}
	if wanted := min(minFreeForLog+4*(appended-r.trimmedAt.Load()), maxFreeForLog); free != nil && *free < wanted {
		r.log.Warn("too little disk is free to retain Raft log entries for the follower that is receiving a snapshot: if that follower does not catch up, give this node more disk space",
			"free_bytes", *free, "wanted_bytes", wanted)
		return 0, false
	}
	return index, true
}
