package cluster

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/raftfix"
	"github.com/onced/onced/cluster/rpc"
	"github.com/onced/onced/fsm"
)

const (
	// enqueueTimeout bounds the wait for raft to accept an entry. After it the entry is dropped.
	enqueueTimeout = time.Second
	// maxGatherTime bounds the wait for more commands of the next entry.
	maxGatherTime = 5 * time.Millisecond
)

// proposer packs commands into log entries on the leader (group commit). One entry is in flight
// at a time, and the commands that arrive meanwhile share the next one. With two in flight, there
// would be more entries with fewer commands each, and 64 callers would get a tenth less throughput.
//
// When an entry is applied, most of its callers return at once with their next command. The next
// entry waits for some of them, because an entry has a high fixed cost: three syncs, and a dozen
// hops between goroutines and processes. It waits for three fifths of the commands that are queued
// or were just applied:
//
//	50 applied, 10 queued   sent once (50 + 10) * 3/5 = 36 are queued
//
// It waits for at most half as long as the last entry took, and at most 5 ms. If it waited for
// fewer commands, there would be more entries. If it waited for more, the disks would be idle for
// longer.
type proposer struct {
	context context.Context // of the node
	raft    *raft.Raft
	stamp   func() (ms int64, ok bool) // cluster time for the next entry (package clock)
	met     *metrics
	repeats repeats

	wake        chan struct{} // depth 1: there may be something to send
	gatherTimer *time.Timer   // fires when the next entry has waited for long enough
	wg          sync.WaitGroup

	mu     sync.Mutex
	queue  queue
	open   bool // this node leads, and a quorum of the voters has sent it their time
	wanted int  // the next entry waits until so many commands are queued; 0: it does not wait
}

func newProposer(ctx context.Context, r *raft.Raft, stamp func() (int64, bool), met *metrics) *proposer {
	p := &proposer{context: ctx, raft: r, stamp: stamp, met: met, wake: make(chan struct{}, 1), gatherTimer: time.NewTimer(maxGatherTime)}
	p.wg.Go(p.run)
	return p
}

// propose queues a command. If the proposer is not open, or the queue is full, it reports the
// command at once as not applied.
func (p *proposer) propose(pr proposal) {
	if p.repeats.join(&pr) {
		return
	}
	pr.notAfter = fsm.NotAfterOf(pr.command)
	p.mu.Lock()
	if !p.open || p.queue.isFull() {
		p.mu.Unlock()
		pr.done(rpc.Result{Verdict: rpc.NotApplied})
		return
	}
	pr.queued = time.Now()
	before := p.queue.length
	p.queue.add(pr)
	if wanted := max(p.wanted, 1); before < wanted && p.queue.length >= wanted { // the first command, or the last one that the entry waits for
		p.wanted = 0
		signal(p.wake)
	}
	p.mu.Unlock()
}

func (p *proposer) run() {
	defer p.gatherTimer.Stop()
	defer p.setOpen(false)
	for p.context.Err() == nil { // checked here too, as select may pick wake although the node stops
		select {
		case <-p.context.Done():
		case <-p.wake:
		case <-p.gatherTimer.C:
			p.stopGathering()
		}
		p.dropExpired()
		if batch := p.nextBatch(); batch != nil {
			p.proposeBatch(batch)
		}
	}
}

// dropExpired removes the commands that are past their NotAfter from the queue, and gives them the outcome that the state
// machine would. In the log they would have no effect, and could keep a cluster down. Suppose that it stores 10 commands a second:
//
//	 0 s   120 commands are queued, each with a timeout of 10 s
//	10 s   the last 20 expire. Their callers' retries would wait for 2 s behind them, and more of those would expire
//
// A sender whose time is behind, as after a sleep, still waits. It learns the time from the next ping, and sets a new NotAfter.
func (p *proposer) dropExpired() {
	now, ok := p.stamp()
	if !ok {
		return
	}
	p.mu.Lock()
	expired := p.queue.remove(func(_ int, pr proposal) bool { return pr.notAfter != 0 && pr.notAfter < now })
	p.mu.Unlock()
	for _, pr := range expired {
		p.met.queueSeconds.Observe(time.Since(pr.queued).Seconds())
		pr.done(rpc.Result{Verdict: rpc.Applied, Outcome: &fsm.Outcome{Code: fsm.Code_TOO_LATE, Time: now}})
	}
}

// nextBatch takes the commands of the next entry from the queue. It returns nil if there are
// none, or if the next entry waits for more.
func (p *proposer) nextBatch() []proposal {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.wanted > 0 {
		return nil
	}
	return p.queue.removeBatch()
}

// proposeBatch gives an entry to raft, and waits until it is applied. Its commands then get their
// results in the background, so that the next entry can be sent.
func (p *proposer) proposeBatch(batch []proposal) {
	now, ok := p.stamp()
	if !ok { // the leader waits for a quorum's clocks. The commands are not applied, so their senders repeat them
		p.wg.Go(func() { finishBatch(batch, nil, raft.ErrNotLeader) })
		signal(p.wake)
		return
	}
	startedAt := time.Now()
	commands, count := make([][]byte, len(batch)), 0
	for i, pr := range batch {
		commands[i], count = pr.command, count+pr.count
		p.met.queueSeconds.Observe(startedAt.Sub(pr.queued).Seconds())
	}
	p.met.batchSize.Observe(float64(count))
	future := p.raft.Apply(fsm.EncodeEntry(now, commands), enqueueTimeout)
	err := raftfix.Await(p.context, future, nil)
	took := time.Since(startedAt)
	if err == nil {
		p.met.commitSeconds.Observe(took.Seconds())
	}
	p.wg.Go(func() { finishBatch(batch, future, err) })
	p.gather(count, took)
}

// gather makes the next entry wait for more commands (see proposer), unless enough are queued.
func (p *proposer) gather(applied int, took time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	wanted := (p.queue.length + applied) * 3 / 5
	if p.queue.length >= wanted {
		signal(p.wake)
		return
	}
	p.wanted = wanted
	p.gatherTimer.Reset(min(took/2, maxGatherTime))
}

func (p *proposer) stopGathering() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.wanted = 0
}

// finishBatch gives each command of an entry its result, given raft's error for the entry.
func finishBatch(batch []proposal, future raft.ApplyFuture, err error) {
	var outcomes []*fsm.Outcome // none if the node is stopping
	if err == nil {
		outcomes, _ = future.Response().([]*fsm.Outcome)
	}
	for i, pr := range batch {
		if i < len(outcomes) {
			pr.done(rpc.Result{Verdict: rpc.Applied, Index: future.Index(), Outcome: outcomes[i]})
		} else {
			pr.done(rpc.Result{Verdict: verdictOf(err)})
		}
	}
}

// verdictOf translates raft's error for an entry without outcomes. Only errors from before raft
// accepted the entry mean that it was not applied. After a lost leadership or a shutdown, it may
// still be.
func verdictOf(err error) rpc.Verdict {
	if isAny(err, raft.ErrNotLeader, raft.ErrLeadershipTransferInProgress, raft.ErrEnqueueTimeout) {
		return rpc.NotApplied
	}
	return rpc.Unknown
}

// setOpen opens or closes the proposer for commands. Closing reports the queued ones as not
// applied, so their senders look for another leader. Once the node stops, it stays closed.
func (p *proposer) setOpen(open bool) {
	p.mu.Lock()
	p.open = open && p.context.Err() == nil
	var refused []proposal
	if !p.open {
		refused = p.queue.remove(func(int, proposal) bool { return true })
	}
	p.mu.Unlock()
	for _, pr := range refused {
		pr.done(rpc.Result{Verdict: rpc.NotApplied})
	}
}
