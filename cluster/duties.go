package cluster

import (
	"context"
	"errors"
	"runtime"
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

// duties is what a node does while it leads, besides proposing the commands of others. The duty
// of building indexes is in unique_build.go.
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

const (
	// sweepLimit is how many records one EXPIRE entry may touch while few keys arrive. Each costs every
	// node two writes and perhaps a read, and all later entries in the log wait for them.
	sweepLimit = 250
	// maxSweepLimit replaces it while many keys arrive. Half of it only breaks even with 1,024 callers.
	maxSweepLimit = 2048
	// minSweepShare is the least share of the time that is spent sweeping, while there is a backlog.
	minSweepShare = 0.25
	// urgentBacklog is how long the oldest record must have been due for sweeping to take all the time.
	urgentBacklog = time.Minute
	// maxSweepPause caps the pause, which grows with the time that an entry took. Otherwise an entry that
	// waited 5 s for an election or a disk would stop the sweep for 15 s.
	maxSweepPause = time.Second
	// minSweepInterval is the least pause after an entry that left nothing to sweep. It is short, so
	// that keys that expire all the time go in small entries: a large one delays all nodes at once.
	minSweepInterval = 8 * time.Millisecond
)

// keepSweeping clears away expired records, leases and resources, by proposing EXPIRE entries, while this node leads.
//
// They count as expired even before they are swept, so there is no hurry. A sweep pauses after each entry, to
// leave the log to requests. The pause shrinks as the oldest record has been due for longer (the backlog), and
// as more keys arrive. Once no pause is left, the entries grow. After an entry that took 12 ms:
//
//	due for      keys that arrived meanwhile   pause   limit of the next entry
//	up to 15 s   up to 31                      36 ms   250: a quarter of the time is for sweeping
//	30 s         up to 62                      12 ms   250: half of it
//	60 s         up to 125                     none    250
//	up to 15 s   100                           3 ms    250
//	any time     400                           none    800
func (d *duties) keepSweeping(ctx context.Context) {
	// An EXPIRE queues like one caller, so beside 1,000 callers it gets one turn for every 1,000 new keys.
	var target uint32 // twice what was added to the due index during the last entry
	for pause := checkInterval; sleep(ctx, pause); {
		now, ok := d.clock.Stamp()
		dueSince, due, err := d.state.Due(now)
		pause = checkInterval
		// Until a new cluster has its id (Meta.Bound), its log takes no such commands. A broken store
		// is reported where entries are applied.
		if !ok || err != nil || !due || !d.state.Meta().Bound() {
			continue
		}
		startedAt, before := time.Now(), d.state.Meta()
		limit, err := d.state.Read(func(m *fsm.Machine) (uint32, error) { return affordableLimit(m, now, target) })
		if err != nil {
			continue
		}
		if r, err := d.committer.commit(ctx, &fsm.Command{Kind: fsm.Kind_EXPIRE, Limit: limit}); err == nil {
			runtime.Gosched() // without a pause, and with a fast disk, nothing in this loop blocks (package yield)
			d.met.expired.Add(float64(r.Outcome.Count))
			d.met.expiredResources.Add(float64(r.Outcome.ExpiredResources))
			after := d.state.Meta() // each new key takes one fencing token, and a resource has up to two Ends
			target = uint32(min(2*(after.Fence-before.Fence), maxSweepLimit) + min(2*(after.Ends-before.Ends), 2*maxSweepLimit))
			pause = sweepPause(r.Outcome.Count, target, time.Since(startedAt), time.Duration(now-dueSince)*time.Millisecond)
		}
	}
}

// affordableLimit returns the limit of the next entry: up to target, and at least sweepLimit.
//
// Large records, and their neighbours on disk, are slow to read. An entry with 2,048 of 300 kB takes seconds, in
// which leases expire and the leader counts as hung. So the leader first makes every 16th of its reads, for up to
// 20 ms, and the entry ends where that sample ends. Its reads then take about 16 * 20 ms.
func affordableLimit(m *fsm.Machine, now int64, target uint32) (uint32, error) {
	if target <= sweepLimit {
		return sweepLimit, nil
	}
	const nth, sampleTime = 16, 20 * time.Millisecond
	startedAt := time.Now()
	count, err := m.SampleDue(now, nth, func(count uint32) bool { return count < target && time.Since(startedAt) < sampleTime })
	return max(count, sweepLimit), err
}

// sweepPause returns how long to pause after an entry that touched count records (see keepSweeping).
func sweepPause(count, target uint32, took, backlog time.Duration) time.Duration {
	share := min(max(minSweepShare, backlog.Seconds()/urgentBacklog.Seconds(), float64(target)/sweepLimit), 1)
	pause := min(time.Duration(float64(took)*(1-share)/share), maxSweepPause)
	if count < sweepLimit {
		return max(pause, minSweepInterval)
	}
	return pause
}

// A key is blocked if its request may have been carried out, and must not run again. Somebody has to
// settle the outcome, so the leader tells operators of such keys in its log messages.

// loggedPerSecond limits the messages about newly blocked keys, and those about duplicates (begin.go).
const loggedPerSecond = 10

// logBlocked logs keys that have just become blocked. Only a leader that has caught up logs them, so
// that a node does not log old keys again when it applies old entries after a start.
func (d *duties) logBlocked(keys []fsm.Held) {
	if !d.raft.appliedOwnTerm.Load() {
		return
	}
	for _, held := range keys {
		if suppressed, ok := d.blockedLogs.Allow(time.Now()); ok {
			d.logBlockedKey(held, suppressed)
		}
	}
}

// logAllBlocked logs up to 1,000 keys that are blocked when this node begins to lead. Most were
// logged before, but not those that became blocked while no node led.
func (d *duties) logAllBlocked() {
	keys, _ := d.state.Blocked(fsm.Key{}, 1000) // after an error there are none
	for _, held := range keys {
		d.logBlockedKey(held, 0)
	}
}

func (d *duties) logBlockedKey(held fsm.Held, suppressed int) {
	why := "its lease expired without a response"
	if held.Record.Failed {
		why = "its holder reported an unknown outcome"
	}
	origin := held.Record.GetOrigin()
	d.log.Warn("the outcome of a request is unknown: its key is blocked until an outcome check or an operator resolves it", "reason", why,
		"route", origin.GetRoute(), "namespace", held.Key.LoggedNamespace(), "key", held.Key.Hash(),
		"ran_on", origin.GetNode(), "attempt", held.Record.Attempt, "unlogged", suppressed)
}
