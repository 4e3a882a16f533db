package raftfix

import (
	"sync"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/internal/tests/eventually"
)

// A node that still reads its keys applies nothing. If one of the other two is lost, nothing is
// committed unless it stores the log and votes.
func TestANodeThatAppliesNothingStoresTheLogAndVotes(t *testing.T) {
	const single, atOnce = 150, 10_000 // raft's queue takes 128 batches of 64 entries
	f := newFollower(t)
	all := entries(t, 2, make([]string, single+atOnce)...)
	last := all[len(all)-1].Index
	f.state.hold.Lock()
	resume := sync.OnceFunc(f.state.hold.Unlock)
	t.Cleanup(resume)
	if !f.sendCommitted(2, all[:1], 2) {
		t.Fatal("the first entry is refused")
	}
	for i := 1; i < single; i++ {
		if !f.sendAfter(all[i-1].Index, 2, 2, all[i:i+1], all[i].Index) {
			t.Fatalf("entry %d is refused", all[i].Index)
		}
	}
	if !f.sendAfter(all[single-1].Index, 2, 2, all[single:], last) {
		t.Fatal("many entries at once are refused")
	}
	f.ends(last)
	var vote raft.RequestVoteResponse
	if err := f.leader.RequestVote("follower", followerAddr, &raft.RequestVoteRequest{
		ProtocolVersion: 3, ID: []byte("leader"), Addr: []byte(leaderAddr),
		Term: 3, LastLogIndex: last, LastLogTerm: 2, LeadershipTransfer: true,
	}, &vote); err != nil || !vote.Granted {
		t.Errorf("it does not vote: %+v, %v", vote, err)
	}
	resume()
	eventually.True(t, "everything to be applied", func() bool {
		f.sendAfter(last, 2, 3, nil, last) // as an idle leader does
		index, _ := f.state.applied()
		return index == last
	})
}
