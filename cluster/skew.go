package cluster

import (
	"time"

	"github.com/onced/onced/cluster/clock"
)

// LargeClockStep is from which size operators are told that the majority's clocks have jumped.
const LargeClockStep = 10 * time.Second

// watchedClock is cluster time, with the checks that tell operators about wrong wall clocks.
type watchedClock struct {
	*clock.Clock
	wall func() time.Time // this host's clock
}

func newClock(self string, wall func() time.Time) *watchedClock {
	return &watchedClock{clock.New(self, wall), wall}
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
		if jump := time.Duration(now-last-time.Since(lastAt).Milliseconds()) * time.Millisecond; !lastAt.IsZero() && jump > LargeClockStep {
			p.log.Warn("cluster time has jumped ahead with the clocks of a majority of nodes: check NTP. If these clocks are wrong, keys and leases have expired early, and retries may run again",
				"by", jump.Round(time.Second))
		}
		if ahead > LargeClockStep && !wasAhead {
			p.log.Warn("cluster time is ahead of the nodes' clocks, which were set back. Keys and leases expire at their usual rate, but the times shown for them are ahead",
				"by", ahead.Round(time.Second))
		}
		last, lastAt, wasAhead = now, time.Now(), ahead > LargeClockStep
		if skew.Abs() > p.cfg.MaxClockSkew && time.Since(warnedAt) >= time.Minute {
			warnedAt = time.Now()
			p.log.Warn("this node's clock is skewed from the other nodes' clocks: check NTP. Nothing expires early while the clocks of a majority are right",
				"ahead", skew.Round(time.Millisecond), "allowed", p.cfg.MaxClockSkew)
		}
	}
}
