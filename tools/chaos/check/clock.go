package check

import (
	"slices"

	"github.com/onced/onced/tools/chaos/history"
)

// earliestExpiry returns when a record or a lease may expire that began at one moment, and is promised until
// deadline. That is Margin before the deadline, or sooner if the machine's clock stepped ahead meanwhile.
// For a key that was created at 10 s with a TTL of 6 s:
//
//	no step, or a step back    15.8 s
//	2 s ahead, at 5 s          15.8 s
//	2 s ahead, at 12 s         13.8 s
//	an hour ahead, at 12 s     12 s
func (o Options) earliestExpiry(began, deadline history.Nano) history.Nano {
	earliest := deadline - o.Margin
	for _, step := range o.clockSteps {
		if step.Shortens(began) && step.Begin < earliest {
			earliest = max(step.Begin, earliest-step.By)
		}
	}
	return earliest
}

// mayHaveExpired reports whether a TTL or a lease of this length may be over at the moment by.
func (o Options) mayHaveExpired(began, length, by history.Nano) bool {
	return by >= o.earliestExpiry(began, endOf(began, length))
}

// expiredByStep reports whether a step of the clock may have ended the record of c, which would otherwise
// still be there at the moment by. c may be nil.
func (o Options) expiredByStep(c *history.Call, by history.Nano) bool {
	return c != nil && o.mayHaveExpired(c.Begin, c.TTL, by) && by+o.Margin < endOf(c.Begin, c.TTL)
}

// stepsExcuseAllRetries reports whether the clock stepped ahead so often that no retry had to get a replay.
// A cluster that forgets every key would pass such a run.
func (ck *checker) stepsExcuseAllRetries() bool {
	if !slices.ContainsFunc(ck.clockSteps, func(s *history.ClockStep) bool { return s.By > 0 }) {
		return false
	}
	for _, k := range ck.keys {
		for _, s := range sightings(k) {
			if s.call.Response.Replayed && !ck.mayBeGone(k, recordedAt(k, s.digest), shortestTTL(k), s.call.End) {
				return false
			}
		}
	}
	return true
}
