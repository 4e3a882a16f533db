// Package datadir opens and checks the data directory of a node. Only this file is built for the simulation
// (tools/chaos), which has no disk.
package datadir

import (
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/logstore"
)

// These are in the data directory.
const (
	StateDir    = "state"
	LogDir      = "raft"
	startedName = "started" // an empty file, which exists once raft has stored something
)

// VerifyLog checks and visits the entries after applied. visit may be nil.
func VerifyLog(logs *logstore.Store, applied uint64, visit func(*raft.Log) error) error {
	first, err := logs.FirstIndex()
	if err != nil {
		return fmt.Errorf("check log: %w", err)
	}
	if applied == 0 && first > 1 {
		return fmt.Errorf("the state is empty, and the log begins with entry %d: the state was lost. Put it back, or remove this node, and start it in an empty directory with --join or its --peers: see \"A disk is lost\" in docs/runbook.md", first)
	}
	return logs.Verify(applied+1, visit)
}

// LostLogError refuses a data directory in which raft has run, and whose log is gone.
func LostLogError(dataDir, nodeID string) error {
	return fmt.Errorf("data directory %s has lost its log, or log and state: is its volume mounted? Otherwise remove %s with `onced node remove %[2]s` on a running node and start this one empty, with --join or its --peers: see \"A disk is lost\" in docs/runbook.md", dataDir, nodeID)
}
