package cluster

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// checkStarted refuses a data directory that still has its identity, but has lost its log. Such a
// node could vote twice in one term, and would count as having entries that it has lost. The
// identity does not show the loss. So the directory is marked once raft has stored something in it.
//
// The log is lost if raft's files are those of a node that never ran, or if log and state are both
// empty. An empty log alone is no loss: a node may be killed right after it has restored a backup,
// or installed a snapshot.
func (n *Node) checkStarted(stable raft.StableStore) error {
	started, err := n.cfg.Platform.Started()
	if err != nil || !started {
		return err
	}
	ran, err := raft.HasExistingState(n.logs, stable, raft.NewDiscardSnapshotStore())
	last, unread := n.logs.LastIndex()
	if err := errors.Join(err, unread); err != nil {
		return fmt.Errorf("check data directory: %w", err)
	}
	if applied := n.state.Applied(); !ran || last == 0 && applied == 0 {
		return fmt.Errorf("data directory %s has lost its log, or log and state: is its volume mounted? Otherwise remove %s with `onced node remove %[2]s` on a running node and start this one empty, with --join", n.cfg.DataDir, n.cfg.NodeID)
	}
	n.marked = true
	return nil
}

// markStarted marks the data directory as used by raft.
func (n *Node) markStarted() error {
	if n.marked {
		return nil
	}
	if err := n.cfg.Platform.MarkStarted(); err != nil {
		return fmt.Errorf("mark data directory: %w", err)
	}
	n.marked = true
	return nil
}
