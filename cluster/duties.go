package cluster

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/cluster/state"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/loglimit"
)

// checkInterval is how often a node looks for occasional work, such as records to expire.
const checkInterval = 250 * time.Millisecond

// duties is what a node does while it leads, besides proposing the commands of others. Three duties
// have a file of their own: sweep.go, blocked.go and unique_build.go.
type duties struct {
	*process
	raft       *consensus
	state      *state.State
	clock      *watchedClock
	peers      *peer.Transport
	pinger     *pinger
	committer  *committer
	timekeeper *timekeeper
	membership *membership
	quota      *quota
	vetting    *atomic.Bool // Node.vetting

	blockedLogs, indexingLogs loglimit.Throttle
}

// start runs the duties for one term. The returned function stops them, and waits until they have ended.
func (d *duties) start() (stop func()) {
	ctx, cancel := context.WithCancel(d.context)
	var running sync.WaitGroup
	d.clock.StartTerm()
	running.Go(func() { d.timekeeper.run(ctx) }) // keeps cluster time, and opens the proposer for commands
	running.Go(func() {
		// First commit an entry without effect. Once it is applied, so is everything of earlier terms.
		// Raft's own first entry would not do, as the state does not count it (State.Applied).
		for d.committer.barrier(ctx) != nil {
			if ctx.Err() != nil {
				return
			}
		}
		d.raft.appliedOwnTerm.Store(true)
		d.logAllBlocked()
		running.Go(func() { d.keepSweeping(ctx) })
		running.Go(func() { d.keepIndexing(ctx) })
		for range every(ctx, checkInterval) {
			if !d.state.Meta().Bound() { // the cluster is new: BIND is not applied yet
				d.bind(ctx)
			}
			if d.state.Meta().Bound() {
				d.raiseLevel(ctx, d.state.Meta().Nodes) // the feature level, after an upgrade (upgrade.go)
			}
		}
	})
	running.Go(func() {
		for range every(ctx, checkInterval) {
			d.membership.promote(ctx) // gives new nodes their vote. It may block, so it has its own goroutine
		}
	})
	return func() {
		cancel()
		d.raft.proposer.setOpen(false) // refuses the queued commands, so that no duty waits for one
		running.Wait()
		d.raft.appliedOwnTerm.Store(false)
		d.raft.proposer.setOpen(false) // the timekeeper may have opened it again
	}
}

// bind proposes BIND, the entry that gives a new cluster its id and its list of nodes. It does nothing until
// every node has stored that list. Clients' commands are refused before BIND, so a node that loses its disk
// meanwhile loses nothing that was acknowledged. The feature level (upgrade.go) is raised before BIND, so
// that it already holds for the first request.
func (d *duties) bind(ctx context.Context) {
	clusterID, nodes := d.peers.Roster()
	if d.peers.CheckPeers(ctx) != nil || !d.raiseLevel(ctx, nodes) {
		return
	}
	r, err := d.committer.commit(ctx, &fsm.Command{Kind: fsm.Kind_BIND, ClusterId: clusterID, Nodes: nodes})
	switch {
	case err != nil && !errors.Is(err, ErrUnavailable):
		d.log.Error("bind cluster", "err", err)
	case err == nil && r.Outcome.Code != fsm.Code_OK:
		d.log.Error("bind cluster", "err", r.Outcome.Reason)
	}
}
