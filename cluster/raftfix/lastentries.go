package raftfix

import (
	"strconv"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/election"
)

// LogEnd returns the last entry of this node's log, which raft compares with a candidate's before it
// votes. It reads no disk. Raft must run.
func (t *Transport) LogEnd() election.Position {
	stats := t.node.Raft().Stats()
	position := func(prefix string) (p election.Position) {
		p.Term, _ = strconv.ParseUint(stats[prefix+"_term"], 10, 64)
		p.Index, _ = strconv.ParseUint(stats[prefix+"_index"], 10, 64)
		return p
	}
	log, snapshot := position("last_log"), position("last_snapshot")
	if log.Index < snapshot.Index { // the log may be empty after a snapshot
		return snapshot
	}
	return log
}

// sendLastEntries replaces AppendEntries on a leader that cannot serve, for example because it is
// still loading its keys. Such a node may have been elected because only it has the last entries
// (election.Election.MayStand). It passes them on, and falls silent, so that another node is elected:
//
//   - It sends no heartbeats.
//   - It sends a peer entries until the peer has one of this term, and so has all earlier ones.
//   - It tells raft that this last message has failed, although it was stored. Otherwise raft would
//     commit the entries, and block on the state machine, which cannot apply them now.
func (t *Transport) sendLastEntries(id raft.ServerID, addr raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if term, _ := t.sentLast.Load(id); term == req.Term || len(req.Entries) == 0 {
		return errStalled // the peer has all it needs, or the empty message would count as a heartbeat
	}
	req.Entries = fitting(req.Entries) // as many as fit into one message
	req.LeaderCommitIndex = 0          // the next leader says what is committed
	err := t.Carrier.AppendEntries(id, addr, req, resp)
	if last := req.Entries[len(req.Entries)-1]; err == nil && resp.Success && last.Term == req.Term {
		t.sentLast.Store(id, req.Term) // send this peer nothing more in this term
		return errStalled
	}
	return err
}
