package client

import (
	"context"
	"time"
)

// This file says when a node is to blame for a call that has run out of time.

// fairChance is the least time that a node must have had, to count as late. A working node may need that long.
const fairChance = 40 * time.Millisecond

// nodeMissedDeadline reports whether the node is to blame for a try that ended with the caller's ctx. It is not
// if the caller has cancelled, or has asked it to wait for another attempt.
func nodeMissedDeadline(ctx context.Context, q *request, took time.Duration) bool {
	return ctx.Err() == context.DeadlineExceeded && q.wait == 0 && took >= fairChance
}
