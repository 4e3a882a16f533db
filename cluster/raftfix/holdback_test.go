package raftfix

import (
	"errors"
	"testing"

	"github.com/hashicorp/raft"
)

// removalOfFollower returns entry 2 of term 2, which leaves only the leader in the configuration.
func removalOfFollower(t *testing.T) []*raft.Log {
	t.Helper()
	left := raft.Configuration{Servers: []raft.Server{{ID: "leader", Address: leaderAddr}}}
	removal := []*raft.Log{{Index: 2, Term: 2, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(left)}}
	if err := openLog(t).StoreLogs(removal); err != nil { // which gives it its digest
		t.Fatal(err)
	}
	return removal
}

func TestALeaderHoldsBackEndedTermsAndAPeersOwnRemoval(t *testing.T) {
	f := newFollower(t) // in term 1. Here it is the sender
	go func() {
		for {
			select {
			case rpc := <-f.leader.Consumer():
				rpc.Respond(&raft.AppendEntriesResponse{Success: true}, nil)
			case <-t.Context().Done():
				return
			}
		}
	}()
	send := func(to raft.ServerID, term uint64, all []*raft.Log) error {
		return f.trans.AppendEntries(to, leaderAddr, &raft.AppendEntriesRequest{Term: term, PrevLogEntry: 1, PrevLogTerm: 1, Entries: all}, new(raft.AppendEntriesResponse))
	}
	if !f.send(entries(t, 2, "a")) {
		t.Fatal("entries are refused")
	}
	if err := send("leader", 1, entries(t, 1, "b")); !errors.Is(err, raft.ErrNotLeader) {
		t.Errorf("entries of a term that has ended: %v", err)
	}
	if err := send("follower", 2, removalOfFollower(t)); !errors.Is(err, errLeaving) {
		t.Errorf("a peer's own removal: %v", err)
	}
	if err := send("leader", 2, removalOfFollower(t)); err != nil {
		t.Errorf("the removal of another node: %v", err)
	}
}
