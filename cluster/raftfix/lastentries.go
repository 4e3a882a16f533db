package raftfix

import (
	"strconv"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/election"
)

// LogEnd returns the end of the log by which raft votes. It reads no disk. Raft must run.
func (t *Transport) LogEnd() election.Position {
	stats := t.node.Raft().Stats()
	position := func(of string) (p election.Position) {
		p.Term, _ = strconv.ParseUint(stats[of+"_term"], 10, 64)
		p.Index, _ = strconv.ParseUint(stats[of+"_index"], 10, 64)
		return p
	}
	log, snapshot := position("last_log"), position("last_snapshot")
	if log.Index < snapshot.Index { // the log may be empty after a snapshot
		return snapshot
	}
	return log
}

// sendLastEntries takes the place of AppendEntries on a node that cannot lead. Such a node may have
// been elected because only it has the last entries (election.Election.MayStand). It sends each
// peer entries until that has one of this term, but no heartbeats. Then it returns an error, although
// the peer has stored them. Otherwise raft would commit the entries, and its main loop would wait
// for the state machine, which cannot apply them now.
func (t *Transport) sendLastEntries(id raft.ServerID, addr raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if term, _ := t.sentLast.Load(id); term == req.Term || len(req.Entries) == 0 { // an empty message would count as a heartbeat
		return errStalled
	}
	req.Entries = fitting(req.Entries)
	req.LeaderCommitIndex = 0 // the next leader says what is committed
	err := t.Carrier.AppendEntries(id, addr, req, resp)
	if last := req.Entries[len(req.Entries)-1]; err == nil && resp.Success && last.Term == req.Term {
		t.sentLast.Store(id, req.Term)
		return errStalled
	}
	return err
}
