package client

import (
	"context"
	"time"
)

// This file lets calls with a short deadline avoid a bad node. It takes 600 ms to recognise a hang (hang.go),
// and a partitioned node gives up after 1 s. A call with 500 ms learns only that the node is late, so that
// begins the node's pause.
//
// But without a quorum, every node is late. Their pauses would grow to minutes, and then keep all calls at
// one node, which may be one that still hangs. So if avoiding the late nodes does not help, their pauses end:
//
//	0.5 s   n1 is late: calls avoid it
//	1.5 s   so are n2 and n3
//	2.0 s   a call had to use n1 all the same, which is late again: all three take turns again

// fairChance is the least time that a node must have had, to count as late. A working node may need that long.
const fairChance = 40 * time.Millisecond

// missedDeadline reports whether the node is to blame for a try that ended with the caller's ctx. It is not
// if the caller has cancelled, or has asked it to wait for another attempt.
func missedDeadline(ctx context.Context, q *request, took time.Duration) bool {
	return ctx.Err() == context.DeadlineExceeded && q.wait == 0 && took >= fairChance
}

// noteMissedDeadline follows a try at which n was late. lastResort means that the try began during n's pause.
// A try that tests n after its pause has already begun the next one.
func (c *Client) noteMissedDeadline(n *node, lastResort bool) {
	if lastResort {
		for _, each := range c.nodes {
			if each.late.Load() {
				each.outage.End()
			}
		}
	} else if n.outage.Until.Load() == 0 {
		n.late.Store(true)
		n.outage.Fail(c.now(), avoidFor, longestAvoid)
	}
}
