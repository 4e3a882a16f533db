package cluster

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/rpc"
)

// gathering returns a proposer between two entries. The last one took 20 ms, and had so many
// applied commands. So many others are waiting for the next one.
func gathering(applied, waiting int) *proposer {
	p := &proposer{open: true, wake: make(chan struct{}, 1), gatherTimer: time.NewTimer(time.Hour)}
	for range waiting {
		p.propose(proposal{})
	}
	select {
	case <-p.wake:
	default:
	}
	p.gather(applied, 20*time.Millisecond)
	return p
}

func TestTheNextEntryWaitsForThreeInFive(t *testing.T) {
	for _, c := range []struct{ applied, waiting, more int }{
		{applied: 1, waiting: 0, more: 0}, // a single caller waits for nobody
		{applied: 1, waiting: 1, more: 0},
		{applied: 2, waiting: 0, more: 1},
		{applied: 3, waiting: 3, more: 0},
		{applied: 10, waiting: 0, more: 6},
		{applied: 10, waiting: 10, more: 2},
		{applied: 0, waiting: 10, more: 0},
	} {
		p := gathering(c.applied, c.waiting)
		for i := range c.more {
			if p.nextBatch() != nil {
				t.Fatalf("%+v: sent after %d more", c, i)
			}
			p.propose(proposal{})
		}
		woken := len(p.wake) == 1
		if batch := p.nextBatch(); len(batch) != c.waiting+c.more {
			t.Errorf("%+v: an entry of %d", c, len(batch))
		}
		if c.more > 0 && !woken {
			t.Errorf("%+v: nobody was told that enough wait", c)
		}
	}
}

func TestTheNextEntryWaitsForNoLongerThanHalfTheLastOneAndFiveMilliseconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := gathering(10, 3)
		startedAt := time.Now()
		<-p.gatherTimer.C
		if waited := time.Since(startedAt); waited != maxGatherTime {
			t.Errorf("waited for %v after an entry that took 20 ms, want %v", waited, maxGatherTime)
		}
		p.gather(10, 4*time.Millisecond)
		startedAt = time.Now()
		<-p.gatherTimer.C
		if waited := time.Since(startedAt); waited != 2*time.Millisecond {
			t.Errorf("waited for %v after an entry that took 4 ms", waited)
		}
		p.stopGathering()
		if batch := p.nextBatch(); len(batch) != 3 {
			t.Errorf("an entry of %d, want one of 3", len(batch))
		}
	})
}

func TestCommandsOfTooManyBytesDoNotWait(t *testing.T) {
	p := gathering(0, 0)
	const half = maxQueuedBytes / 2
	bytes := make([]byte, half) // shared by all commands, as nothing writes to it
	queue := func(size int) (refused bool) {
		p.propose(proposal{command: bytes[:size], done: func(r rpc.Result) { refused = r.Verdict == rpc.NotApplied }})
		return refused
	}
	if queue(half) || queue(half-1) || queue(half) {
		t.Fatal("a command was refused before the bound was reached")
	}
	if !queue(1) {
		t.Error("a command was taken behind as many bytes as may wait")
	}
	p.nextBatch()
	if queue(1) {
		t.Error("a command was refused after an entry had been made of others")
	}
}

// After any other error the entry may still be applied, so the sender must repeat the same
// command.
func TestOnlyErrorsFromBeforeTheLogMeanNotApplied(t *testing.T) {
	for err, want := range map[error]rpc.Verdict{
		raft.ErrEnqueueTimeout: rpc.NotApplied, raft.ErrLeadershipTransferInProgress: rpc.NotApplied, raft.ErrNotLeader: rpc.NotApplied,
		raft.ErrLeadershipLost: rpc.Unknown, raft.ErrRaftShutdown: rpc.Unknown, raft.ErrAbortedByRestore: rpc.Unknown, io.EOF: rpc.Unknown,
	} {
		if got := verdictOf(err); got != want {
			t.Errorf("%v: verdict %d, want %d", err, got, want)
		}
	}
}
