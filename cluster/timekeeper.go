package cluster

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/onced/onced/cluster/clock"
	"github.com/onced/onced/cluster/state"
	"github.com/onced/onced/cluster/status"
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

// run reads the clocks. Once they tell cluster time, it opens the proposer, which then
// accepts commands.
//
// A node that cannot lead keeps the proposer closed. It was elected only to send the others the
// entries that they lack (election.Election.MayStand), so it must not add new ones.
func (k *timekeeper) run(ctx context.Context) {
	tick := time.Tick(pingInterval)
	k.pingServers(ctx)
	for open, waited := false, false; ; {
		if _, knowsTime := k.clock.Stamp(); knowsTime && !open && k.health.fitness().CanLead() {
			k.raft.proposer.setOpen(true)
			open = true
			k.history.noteElected(k.raft.term())
			k.pingServers(ctx) // the others learn the time at once
		}
		if d := k.clock.TakeDisagreement(); d != nil {
			k.logDisagreement(d)
			waited = !d.GaveUp
		} else if waited && open {
			k.log.Info("writes no longer wait for clocks: all nodes have responded, or their clocks agree")
			waited = false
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

// logDisagreement logs that the leader has begun to wait for clocks, or has given up.
func (k *timekeeper) logDisagreement(d *clock.Disagreement) {
	var clocks []string
	for _, id := range slices.Sorted(maps.Keys(d.Clocks)) {
		clocks = append(clocks, id+" "+d.Clocks[id].UTC().Format(time.RFC3339))
	}
	log := k.log.With("clocks", strings.Join(clocks, ", "), "silent", strings.Join(d.Silent, ", "))
	switch {
	case len(d.Silent) == 0 && d.GaveUp:
		log.Warn("the clocks of the two voters still disagree, and writes resume: check NTP. If a clock is slow, new keys and leases can expire early "+
			"when it is corrected, and retries may run again", "waited", clock.MaxStartWait)
	case len(d.Silent) == 0:
		log.Warn("the clocks of the two voters disagree after a start, so writes wait until they agree: check NTP", "limit", clock.MaxStartWait)
	case d.GaveUp:
		log.Warn("the nodes' clocks still disagree, and writes resume without the silent nodes: check NTP. If a clock is slow, new keys and leases can expire early "+
			"when it is corrected or a silent node returns, and retries may run again", "waited", clock.MaxStartWait)
	default:
		log.Warn("the nodes' clocks disagree after a start, so writes wait for the clocks of the silent nodes: start those nodes, and check NTP", "limit", clock.MaxStartWait)
	}
}

// pingServers asks every other server for its clock, and announces cluster time. It does not wait
// for the responses.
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
	announcement := ping{Leader: knowsTime, Time: now, Ahead: k.clock.AheadOfClocks().Milliseconds(), Applied: applied, Changes: k.history.announce()}
	if announcement.AwaitsClocks = k.clock.IsWaiting(); announcement.AwaitsClocks {
		k.ready.noteClockWait()
	}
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
			if response, err := k.pinger.ping(ctx, id, announcement); err == nil {
				k.clock.SetPeer(id, response.Wall, asked)
				k.history.addEarlier(response.Changes)
				signal(k.clockUpdated)
			}
		})
	}
}

// watchedClock is cluster time, with the checks that tell operators about wrong wall clocks.
type watchedClock struct {
	*clock.Clock
	wall func() time.Time // this host's clock
}

// skew returns how far this host's clock is ahead of the majority's. It returns false until a leader
// has announced cluster time.
//
// A ping that has waited through a stall of 2 s makes a correct clock seem 2 s ahead. So a clock counts
// as ahead only by as much as it is ahead of the best recent announcement.
func (c *watchedClock) skew() (time.Duration, bool) {
	last, best, ok := c.Announced()
	if !ok {
		return 0, false
	}
	own := c.wall().UnixMilli() + c.AheadOfClocks().Milliseconds()
	ms := own - last
	if ms > 0 {
		ms = max(0, own-best)
	}
	return time.Duration(ms) * time.Millisecond, true
}

// watch logs a warning when cluster time jumps ahead or leaves the clocks, and once a minute while
// this node's clock is far off.
func (c *watchedClock) watch(p *process) {
	var last int64 // cluster time a second ago
	var wasAhead bool
	var lastAt, warnedAt time.Time
	for range every(p.context, time.Second) {
		skew, ok := c.skew()
		if !ok {
			continue
		}
		now, ahead := c.Latest(), c.AheadOfClocks()
		if jump := time.Duration(now-last-time.Since(lastAt).Milliseconds()) * time.Millisecond; !lastAt.IsZero() && jump > status.LargeClockStep {
			p.log.Warn("cluster time has jumped ahead with the clocks of a majority of nodes: check NTP. If these clocks are wrong, keys and leases have expired early, and retries may run again",
				"by", jump.Round(time.Second))
		}
		if ahead > status.LargeClockStep && !wasAhead {
			p.log.Warn("cluster time is ahead of the nodes' clocks, which were set back. Keys and leases expire at their usual rate, but the times shown for them are ahead",
				"by", ahead.Round(time.Second))
		}
		last, lastAt, wasAhead = now, time.Now(), ahead > status.LargeClockStep
		if skew.Abs() > p.cfg.MaxClockSkew && time.Since(warnedAt) >= time.Minute {
			warnedAt = time.Now()
			p.log.Warn("this node's clock is skewed from the other nodes' clocks: check NTP. Nothing expires early while the clocks of a majority are right, unless a node was missing when the leader started",
				"ahead", skew.Round(time.Millisecond), "allowed", p.cfg.MaxClockSkew)
		}
	}
}
