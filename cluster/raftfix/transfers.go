package raftfix

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// transfers remembers the voters to which leadership could not be transferred. They are not tried
// again for a while, which avoids a deadlock in raft (hashicorp/raft#696).
//
// Before a transfer, raft asks the goroutine that replicates to the voter to send it everything.
// It does so through a channel that buffers one request. If a transfer times out, its request
// may stay in there:
//
//	12:00:00  a transfer to n2 times out while the goroutine waits for n2
//	12:00:05  the next one waits for space in the channel. This leader refuses all entries meanwhile
//	12:00:06  this node loses the leadership, and the goroutine ends. Now the transfer never ends,
//	          and this node refuses entries whenever it leads again
//
// The channel is new in each term, so the first transfer always fits. Unreachable voters are
// never tried, because their goroutine reads no requests.
type transfers struct {
	mu    sync.Mutex
	tried map[raft.ServerID]try
}

// try is a transfer that has failed, or is in progress.
type try struct {
	term uint64
	at   time.Time // when the transfer ended, or when it began if it is in progress
}

// retryTransfer is how long a voter is not tried again after a failure. By then the goroutine has
// read the old request: raft's longest pause after a failure is 10 s, and a message takes up to
// 5 s. For a voter that was unreachable, the time counts from its return.
const retryTransfer = 20 * time.Second

var (
	// ErrTransferFailed says that a transfer to the voter has failed recently, or is still in
	// progress.
	ErrTransferFailed = fmt.Errorf("leadership could not be transferred a moment ago: name another voter, or try again in %v", retryTransfer)
	// ErrUnreachable says that the voter does not respond.
	ErrUnreachable = errors.New("the target voter does not respond or, if you named none, no other voter does: start it, or choose another node")
)

// CheckTransfer returns nil if leadership can be transferred to id. Otherwise it returns
// ErrTransferFailed or ErrUnreachable. Raft must run.
func (t *Transport) CheckTransfer(id raft.ServerID) error {
	term := t.node.Raft().CurrentTerm()
	switch {
	case !t.transfers.mayBegin(id, term):
		return ErrTransferFailed
	case t.unreachable.has(id, term):
		return ErrUnreachable
	}
	return nil
}

// Transfer transfers leadership to a voter. Its error is ErrTransferFailed, if the transfer did
// not begin, or that of Await.
func (t *Transport) Transfer(ctx context.Context, to raft.Server, stopped <-chan struct{}) error {
	r := t.node.Raft()
	if !t.transfers.begin(to.ID, r.CurrentTerm()) {
		return ErrTransferFailed
	}
	err := Await(ctx, r.LeadershipTransferToServer(to.ID, to.Address), stopped)
	t.transfers.end(to.ID, r.CurrentTerm(), err)
	return err
}

// begin reports whether a transfer to id may begin in a term, and records that it does.
func (t *transfers) begin(id raft.ServerID, term uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.failedLocked(id, term) {
		return false
	}
	t.tried[id] = try{term, time.Now()}
	return true
}

func (t *transfers) mayBegin(id raft.ServerID, term uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.failedLocked(id, term)
}

func (t *transfers) failedLocked(id raft.ServerID, term uint64) bool {
	last, ok := t.tried[id]
	return ok && last.term == term && time.Since(last.at) < retryTransfer
}

// postpone is called when id responds again after an outage. If a transfer to it has failed,
// retryTransfer counts from now.
func (t *transfers) postpone(id raft.ServerID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if last, ok := t.tried[id]; ok {
		t.tried[id] = try{last.term, time.Now()}
	}
}

// end records the result of a transfer to id. term is the current one.
func (t *transfers) end(id raft.ServerID, term uint64, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil || errors.Is(err, raft.ErrNotLeader) || errors.Is(err, raft.ErrLeadershipTransferInProgress) {
		delete(t.tried, id) // no request is left in the channel
		return
	}
	t.tried[id] = try{term, time.Now()}
}
