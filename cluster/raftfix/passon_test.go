package raftfix

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

// The peers would take an empty message for a heartbeat, and not elect a leader whose disk works.
func TestALeaderThatCannotLeadSendsOnlyAnEntryThatOthersNeed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, own := raft.NewInmemTransport("leader")
		_, peer := raft.NewInmemTransport("peer")
		own.Connect("peer", peer)
		tr := NewTransport(own, Node{Candidate: fixed{unfit: true}, Terms: newTerms(notRunning), LastIncluded: nothing, Raft: notRunning})
		defer tr.Close()
		sent := make(chan *raft.AppendEntriesRequest, 1)
		go func() {
			rpc := <-peer.Consumer()
			sent <- rpc.Command.(*raft.AppendEntriesRequest)
			rpc.Respond(&raft.AppendEntriesResponse{Success: true}, nil)
		}()
		entry := []*raft.Log{{Index: 7, Term: 2}}
		for _, step := range []struct {
			name    string
			entries []*raft.Log
			goes    int // messages so far
		}{
			{"an empty message", nil, 0},
			{"an entry that the peer needs", entry, 1},
			{"the same entry again", entry, 1},
		} {
			err := tr.AppendEntries("peer", "peer", &raft.AppendEntriesRequest{Term: 2, PrevLogEntry: 6, PrevLogTerm: 2, LeaderCommitIndex: 6, Entries: step.entries}, &raft.AppendEntriesResponse{})
			if !errors.Is(err, errStalled) || len(sent) != step.goes {
				t.Fatalf("%s: %d messages are sent (%v), want %d", step.name, len(sent), err, step.goes)
			}
		}
		if got := <-sent; len(got.Entries) != 1 || got.LeaderCommitIndex != 0 {
			t.Errorf("it sends %+v", got)
		}
	})
}
