//go:build !wasip1

package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/logstore"
	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/cluster/state"
	"github.com/onced/onced/fsm"
)

// BackupStopped writes a backup of the data directory of a node that is not running. It is for a
// cluster that has lost its majority.
//
// It copies the node's state, applies the rest of the log to the copy, and backs that up. So the
// backup even includes entries that were never committed. The node's own state does not change, and
// the node can be started again.
func BackupStopped(ctx context.Context, dataDir string, w io.Writer, progress fsm.Progress) error {
	return backUpCopy(ctx, dataDir, w, progress, func(string, *logstore.Store) (*Lost, error) { return nil, nil })
}

// SalvageStopped is BackupStopped for a damaged store. The backup has what is readable, and blocks the keys
// that are lost (fsm.Salvage).
func SalvageStopped(ctx context.Context, dataDir string, w io.Writer, progress fsm.Progress) (loss fsm.Loss, err error) {
	err = backUpCopy(ctx, dataDir, w, progress, func(copyDir string, logs *logstore.Store) (_ *Lost, err error) {
		loss, err = state.Salvage(ctx, copyDir, logs)
		return LostOf(loss), err
	})
	return loss, err
}

// backUpCopy copies the state of a stopped node, calls repair with the copy's directory, and backs that up.
func backUpCopy(ctx context.Context, dataDir string, w io.Writer, progress fsm.Progress, repair func(string, *logstore.Store) (*Lost, error)) (err error) {
	if err := checkUser(dataDir); err != nil {
		return err
	}
	dir, err := peer.OpenMadeDir(dataDir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dir.Close()) }()
	if dir.ClusterID() == nil {
		return fmt.Errorf("back up %s: its node was never part of a cluster, so it has no keys of its own", dataDir)
	}
	logs, err := logstore.OpenMade(filepath.Join(dataDir, logDir), logstore.Options{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, logs.Close()) }()
	copyDir := filepath.Join(dataDir, stateDir, "whole")
	defer os.RemoveAll(copyDir) // if this fails, the node's next start removes it
	if err := errors.Join(os.RemoveAll(copyDir), state.Fork(filepath.Join(dataDir, stateDir), copyDir)); err != nil {
		return err
	}
	lost, err := repair(copyDir, logs)
	if err != nil {
		return err
	}
	working, fail := context.WithCancelCause(ctx) // the state calls fail if it cannot go on
	defer fail(nil)
	copied, err := state.Open(copyDir, state.Options{Closed: working.Done(), OnFatal: fail})
	if err != nil {
		return err
	}
	written := make(chan error, 1)
	go func() {
		err := applyRest(working, copied, logs)
		if err == nil {
			err = writeBackup(copied, lost, w, progress)
		}
		written <- errors.Join(err, copied.Close())
	}()
	select {
	case err = <-written:
	case <-working.Done(): // a state that has failed may never return
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return cmp.Or(context.Cause(working), err)
}

// applyRest applies the entries of logs that s does not contain yet.
func applyRest(ctx context.Context, s *state.State, logs *logstore.Store) error {
	if err := s.CheckLog(logs); err != nil {
		return err
	}
	s.ApplyBatch(nil) // applies nothing, but waits until s has read its keys
	applied := s.Applied()
	err := logs.Verify(applied+1, func(entry *raft.Log) error { // called for each entry
		if entry.Type == raft.LogCommand || entry.Type == raft.LogConfiguration {
			s.Apply(entry)
		}
		return ctx.Err() // set if the entry could not be applied
	})
	return cmp.Or(err, ctx.Err())
}

// checkUser refuses to run as another user than the node does: root would leave files that the
// node cannot open.
func checkUser(dataDir string) error {
	info, err := os.Stat(filepath.Join(dataDir, stateDir))
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("back up %s: it has no directory %s: name the data directory of a node", dataDir, stateDir)
	}
	if err != nil {
		return fmt.Errorf("back up data directory: %w", err)
	}
	owner, ok := info.Sys().(*syscall.Stat_t)
	if !ok || int(owner.Uid) == os.Geteuid() {
		return nil
	}
	name := strconv.Itoa(int(owner.Uid))
	if u, err := user.LookupId(name); err == nil {
		name = u.Username
	}
	return fmt.Errorf("back up %s: its node runs as user %s: run this as that user too, or the node could not open what is written there", dataDir, name)
}
