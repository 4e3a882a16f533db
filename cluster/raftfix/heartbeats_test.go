package raftfix

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// Nothing reads from the filter here, as if raft waited for its disk.
func TestHeartbeatsOfTheLeaderGetResponsesWhileRaftStoresEntries(t *testing.T) {
	f := newFollower(t)
	if !f.send(entries(t, 5, "a")) { // it follows "leader" in term 5
		t.Fatal("the entry is refused")
	}
	heartbeat := func(from string, term uint64) *raft.AppendEntriesRequest {
		return &raft.AppendEntriesRequest{ID: []byte(from), Term: term}
	}
	commit := heartbeat("leader", 5)
	commit.PrevLogEntry, commit.PrevLogTerm, commit.LeaderCommitIndex = 2, 5, 2
	for name, c := range map[string]struct {
		storing   time.Duration
		messages  []*raft.AppendEntriesRequest
		responded bool // the last of them
	}{
		"of the leader":          {time.Second, []*raft.AppendEntriesRequest{heartbeat("leader", 5)}, true},
		"after another message":  {time.Second, []*raft.AppendEntriesRequest{commit, heartbeat("other", 6), heartbeat("leader", 5)}, true},
		"no heartbeat":           {time.Second, []*raft.AppendEntriesRequest{commit}, false},
		"of another node":        {time.Second, []*raft.AppendEntriesRequest{heartbeat("other", 5)}, false},
		"of an earlier term":     {time.Second, []*raft.AppendEntriesRequest{heartbeat("leader", 4)}, false},
		"of a later term":        {time.Second, []*raft.AppendEntriesRequest{heartbeat("leader", 6)}, false},
		"raft is busy otherwise": {0, []*raft.AppendEntriesRequest{heartbeat("leader", 5)}, false},
		"the disk hangs":         {maxStoring + 1, []*raft.AppendEntriesRequest{heartbeat("leader", 5)}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			peers, durable := make(chan raft.RPC), make(chan struct{})
			close(durable)
			in := newFilter(peers, Node{Log: hangingLog{stalled: c.storing, disk: durable}, Terms: newTerms(notRunning), LastIncluded: nothing, Raft: func() *raft.Raft { return f.raft }})
			defer in.close()
			responses := make(chan raft.RPCResponse, len(c.messages))
			for _, m := range c.messages {
				peers <- raft.RPC{Command: m, RespChan: responses}
			}
			time.Sleep(2 * busyInterval)
			if c.responded {
				c.messages = c.messages[:len(c.messages)-1]
				if len(responses) != 1 || !(<-responses).Response.(*raft.AppendEntriesResponse).Success {
					t.Errorf("%s: it is not the only one that gets a response, with success", name)
				}
			}
			for _, m := range c.messages { // raft gets the others, in their order
				if got := (<-in.passed).Command.(*raft.AppendEntriesRequest); got.Term != m.Term || len(responses) > 0 {
					t.Errorf("%s: raft gets %+v, want %+v; %d more got a response", name, got, m, len(responses))
				}
			}
		})
	}
}
