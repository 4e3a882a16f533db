package cluster

import (
	"time"

	"github.com/hashicorp/raft"
)

// voteTimes tells a candidate how long to wait for its voters, from the votes that they have granted. Suppose
// that n3 is dead, and that a sync of n2 takes 500 ms:
//
//	   0 ms  n1 asks n2 for its vote
//	 600 ms  n1 gives up the election
//	1000 ms  the vote arrives. From now on, the elections of n1 last 1000 ms longer
//
// A dead or hung node grants no vote, so nobody waits for it.
type voteTimes struct {
	last     map[raft.ServerID]time.Duration // how long each peer's last vote took
	expected time.Duration                   // how long the slowest voter will need
}

// note notes that the vote of a peer took so long. sync is what the peer reports for its disk.
//
// One late vote may only mean that a node or the network paused. So a vote counts only as far as the peer's
// previous one was late too, or as four syncs explain it: its own two, and those of a write before it.
func (v *voteTimes) note(peer raft.ServerID, took, sync time.Duration) {
	explained := max(v.last[peer], 4*sync)
	v.expected = max(v.expected, min(took, explained, 2*maxSync))
	if v.last == nil {
		v.last = map[raft.ServerID]time.Duration{}
	}
	v.last[peer] = took
}
