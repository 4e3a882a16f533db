package cluster

import (
	"errors"
	"io"
	"slices"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/raftfix"
)

// dropping is a platform whose network loses the messages for which lost is true.
type dropping struct {
	Platform
	lost func(to raft.ServerID, req *raft.AppendEntriesRequest) bool
}

func (p dropping) RaftTransport(layer raft.StreamLayer, log hclog.Logger) raftfix.Carrier {
	return droppingCarrier{p.Platform.RaftTransport(layer, log), p}
}

type droppingCarrier struct {
	raftfix.Carrier
	dropping dropping
}

func (c droppingCarrier) AppendEntries(id raft.ServerID, addr raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if c.dropping.lost(id, req) {
		return errors.New("lost")
	}
	return c.Carrier.AppendEntries(id, addr, req, resp)
}

// changesNodes reports whether a message has a change of raft's configuration.
func changesNodes(req *raft.AppendEntriesRequest) bool {
	return slices.ContainsFunc(req.Entries, func(e *raft.Log) bool { return e.Type == raft.LogConfiguration })
}

// withoutSnapshots is a platform whose network loses all snapshots while cut is true.
type withoutSnapshots struct {
	Platform
	cut *atomic.Bool
}

func (p withoutSnapshots) RaftTransport(layer raft.StreamLayer, log hclog.Logger) raftfix.Carrier {
	return snapshotDropper{p.Platform.RaftTransport(layer, log), p.cut}
}

type snapshotDropper struct {
	raftfix.Carrier
	cut *atomic.Bool
}

func (c snapshotDropper) InstallSnapshot(id raft.ServerID, addr raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	if c.cut.Load() {
		return errors.New("lost")
	}
	return c.Carrier.InstallSnapshot(id, addr, req, resp, data)
}
