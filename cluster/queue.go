package cluster

import (
	"cmp"
	"slices"
	"time"

	"github.com/onced/onced/cluster/rpc"
	"github.com/onced/onced/fsm"
)

const (
	// maxBatchBytes and maxBatchCommands bound what one lane adds to a log entry. Its first command may be
	// larger. Raft suggests entries of 512 KiB at most (raft.SuggestedMaxDataSize), as larger ones delay heartbeats.
	maxBatchBytes    = 512 << 10
	maxBatchCommands = 1024
	// maxProposals and maxQueuedBytes bound the queue. Its last command may exceed maxQueuedBytes.
	maxProposals   = 16384
	maxQueuedBytes = 256 << 20
	// largeCompletion is the size in bytes above which a completion takes the resultLane.
	largeCompletion = 4 << 10
)

// proposal is one command on its way into the log. done is called once, and must not block.
type proposal struct {
	command  []byte // encoded fsm.Command
	done     func(rpc.Result)
	queued   time.Time
	notAfter int64 // that of the command
	count    int   // 1, or the number of creates in a BATCH. All numbers of commands here are sums of these
}

// Each log entry has space for every lane, in this order, so no lane keeps another waiting. In one line, with syncs of
// 200 ms, a renewal would wait 2 s behind the new keys of an overload, and 12 s behind 60 results of 600 kB.
//
// A RELEASE or a READ shares the lane of claims: if it passed a copy of a claim, that copy would take the key again,
// unseen (commit.go). A claim that a RENEW or a COMPLETE has passed finds the key held, or gets a replay.
const (
	resultLane = iota // large completions
	holderLane        // renewals and small completions
	commonLane        // all other commands
	laneCount
)

func laneOf(command []byte) int {
	switch kind := fsm.KindOf(command); {
	case kind == fsm.Kind_COMPLETE && len(command) > largeCompletion:
		return resultLane
	case kind == fsm.Kind_COMPLETE, kind == fsm.Kind_RENEW:
		return holderLane
	}
	return commonLane
}

// queue holds the commands that wait at the leader, and decides which of them share the next log entry.
type queue struct {
	lanes  [laneCount][]proposal // the oldest first
	length int                   // of all lanes
	bytes  int                   // of all commands

	maxClaims int // of the next entry, or 0 for no limit: see removeBatch
}

func (q *queue) isFull() bool { return q.length >= maxProposals || q.bytes >= maxQueuedBytes }

func (q *queue) add(pr proposal) {
	lane := laneOf(pr.command)
	pr.count = fsm.CountOf(pr.command)
	q.lanes[lane] = append(q.lanes[lane], pr)
	q.length, q.bytes = q.length+pr.count, q.bytes+len(pr.command)
}

// remove removes and returns the commands for which chosen is true. It asks for them lane by lane, the oldest first.
func (q *queue) remove(chosen func(lane int, pr proposal) bool) (removed []proposal) {
	for lane := range q.lanes {
		q.lanes[lane] = slices.DeleteFunc(q.lanes[lane], func(pr proposal) bool {
			if !chosen(lane, pr) {
				return false
			}
			removed = append(removed, pr)
			q.length, q.bytes = q.length-pr.count, q.bytes-len(pr.command)
			return true
		})
	}
	return removed
}

// removeBatch removes and returns the commands of the next entry.
//
// Work must not start faster than its results can be stored, or they time out and block their keys. So an entry that
// leaves a completion waiting takes no more claims than completions, and each later one at most twice as many as the one before:
//
//	40 results of 60 kB wait   8 of them, and 8 claims
//	the last 8 wait            16 claims, then 32, and so on, until results wait again
//
// The other claims wait, so their nodes refuse new keys before anything has run (begin.go).
func (q *queue) removeBatch() []proposal {
	if q.length == 0 {
		return nil
	}
	b := batch{maxClaims: cmp.Or(q.maxClaims, maxBatchCommands), waitingKeys: map[string]bool{}}
	commands := q.remove(b.takes)
	q.maxClaims = min(2*max(b.claimLimit(), 1), maxBatchCommands)
	return commands
}

// batch fills one log entry.
type batch struct {
	lanes [laneCount]struct {
		commands, bytes int
		full            bool
	}
	bytes                          int // of all lanes
	completions, claims, maxClaims int
	// waitingKeys has the keys of the completions and claims that stay in the queue. Only a renewal may pass those: a claim
	// that passed a completion could find the lease expired, and run the finished work again. Namespaces are left out,
	// because a claim looks in more than one.
	waitingKeys     map[string]bool
	completionWaits bool
}

// takes reports whether the entry takes a command. It is called for the whole queue, in order.
func (b *batch) takes(lane int, pr proposal) bool {
	l, kind, size := &b.lanes[lane], fsm.KindOf(pr.command), len(pr.command)
	l.full = l.full || l.commands > 0 && (l.commands+pr.count > maxBatchCommands || l.bytes+size > maxBatchBytes) ||
		b.bytes > 0 && b.bytes+size > MaxCommand // two of the longest commands would exceed logstore.MaxEntry
	if l.full && kind != fsm.Kind_COMPLETE {
		return false // the commands behind it stay too
	}
	passes := kind != fsm.Kind_RENEW && len(b.waitingKeys) > 0 && b.waitingKeys[string(fsm.KeyOf(pr.command))]
	if l.full || passes || kind == fsm.Kind_CLAIM && b.claims >= b.claimLimit() {
		b.waitingKeys[string(fsm.KeyOf(pr.command))] = true
		b.completionWaits = b.completionWaits || kind == fsm.Kind_COMPLETE
		return false
	}
	l.commands, l.bytes, b.bytes = l.commands+pr.count, l.bytes+size, b.bytes+size
	switch kind {
	case fsm.Kind_COMPLETE:
		b.completions++
	case fsm.Kind_CLAIM:
		b.claims++
	}
	return true
}

func (b *batch) claimLimit() int {
	if b.completionWaits {
		return b.completions
	}
	return b.maxClaims
}
