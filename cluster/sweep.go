package cluster

import (
	"context"
	"time"

	"github.com/onced/onced/fsm"
)

const (
	// sweepLimit is how many records one EXPIRE entry may touch. Each costs every node a read
	// and two writes, and all later entries in the log wait for them.
	sweepLimit = 250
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

// keepSweeping clears away expired records and leases, by proposing EXPIRE entries, while this node leads.
//
// They count as expired even before they are swept, so there is no hurry. A sweep pauses after each entry, to
// leave the log to requests. The longer the oldest record has been due (the backlog), the shorter the pause:
//
//	entry took   due for     pause
//	12 ms        up to 15 s  36 ms: a quarter of the time is for sweeping
//	12 ms        30 s        12 ms: half of it
//	12 ms        60 s        none
func (d *duties) keepSweeping(ctx context.Context) {
	for pause := checkInterval; sleep(ctx, pause); {
		now, ok := d.clock.stamp()
		dueSince, due, err := d.state.Due(now)
		pause = checkInterval
		// Until a new cluster has its id (Meta.Bound), its log takes no such commands. A broken store
		// is reported where entries are applied.
		if !ok || err != nil || !due || !d.state.Meta().Bound() {
			continue
		}
		startedAt := time.Now()
		if r, err := d.committer.commit(ctx, &fsm.Command{Kind: fsm.Kind_EXPIRE, Limit: sweepLimit}); err == nil {
			d.met.expired.Add(float64(r.outcome.Count))
			pause = sweepPause(r.outcome.Count, time.Since(startedAt), time.Duration(now-dueSince)*time.Millisecond)
		}
	}
}

// sweepPause returns how long to pause after an entry that touched count records (see keepSweeping).
func sweepPause(count uint32, took, backlog time.Duration) time.Duration {
	share := min(max(minSweepShare, backlog.Seconds()/urgentBacklog.Seconds()), 1)
	pause := min(time.Duration(float64(took)*(1-share)/share), maxSweepPause)
	if count < sweepLimit {
		return max(pause, minSweepInterval)
	}
	return pause
}
