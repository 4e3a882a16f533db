package cluster

import (
	"context"
	"sync"
	"time"

	"github.com/onced/onced/cluster/state"
)

// pingInterval is how often the leader reads every clock and announces its time.
const pingInterval = 100 * time.Millisecond

// timekeeper runs on the leader. It pings the other nodes for their wall clocks, from which clock.Stamp
// computes cluster time. The same pings announce that time, and how far the leader has applied the log.
type timekeeper struct {
	*process
	raft    *consensus
	state   *state.State
	clock   *watchedClock
	ready   *readiness
	pinger  *pinger
	health  *health
	history *leaderHistory

	clockUpdated chan struct{} // depth 1: a peer has sent its clock
	pinging      sync.Map      // node id of each peer with a ping in flight
}

// run reads the clocks. Once a majority of them is known, it opens the proposer, which then
// accepts commands.
//
// A node that cannot lead keeps the proposer closed. It was elected only to send the others the
// entries that they lack (election.Election.MayStand), so it must not add new ones.
func (k *timekeeper) run(ctx context.Context) {
	tick := time.Tick(pingInterval)
	k.pingServers(ctx)
	for open := false; ; {
		if _, knowsTime := k.clock.Stamp(); knowsTime && !open && k.health.fitness().CanLead() {
			k.raft.proposer.setOpen(true)
			open = true
			k.history.noteElected(k.raft.term())
			k.pingServers(ctx) // the others learn the time at once
		}
		select {
		case <-k.clockUpdated:
		case <-tick:
			k.pingServers(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// pingServers asks every other server for its clock, and announces cluster time. It does not wait
// for the answers.
func (k *timekeeper) pingServers(ctx context.Context) {
	k.clock.SetVoters(k.raft.voters())
	now, knowsTime := k.clock.Stamp()
	// After a start the leader may have applied little of its log. Until it has applied
	// an entry of its own term, its progress is no measure for the others.
	var applied uint64
	if k.raft.appliedOwnTerm.Load() {
		applied = k.state.Applied()
	}
	if knowsTime {
		k.clock.SetAnnounced(now)
		k.ready.setLeaderApplied(applied)
	}
	announcement := ping{Leader: knowsTime, Time: now, Ahead: k.clock.AheadOfClocks().Milliseconds(), Applied: applied, Changes: k.history.get()}
	for _, s := range k.raft.servers() {
		id := string(s.ID)
		if id == k.cfg.NodeID {
			continue
		}
		if _, inFlight := k.pinging.LoadOrStore(id, nil); inFlight {
			continue
		}
		k.spawn(func() {
			defer k.pinging.Delete(id)
			asked := time.Now()
			if answer, err := k.pinger.ping(ctx, id, announcement); err == nil {
				k.clock.SetPeer(id, answer.Wall, asked)
				signal(k.clockUpdated)
			}
		})
	}
}
