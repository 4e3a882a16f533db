package simulation

import (
	"flag"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

var failovers = flag.Int("failovers", 0, "how many failovers TestMeasureHandicaps measures for each handicap")

// TestMeasureHandicaps prints the figures of docs/testing.md, in simulated time. Some handicaps are beyond the limits.
func TestMeasureHandicaps(t *testing.T) {
	if *failovers == 0 {
		t.Skip("a measurement: set -failovers")
	}
	const ms = time.Millisecond
	for _, profile := range []string{"lan", "wan"} {
		all := []handicap{{}, {sync: maxSync, slowHosts: 2, roundTrip: maxRoundTrip[profile]}}
		for _, sync := range []time.Duration{100 * ms, 1000 * ms, 2000 * ms, 2500 * ms} {
			all = append(all, handicap{sync: sync, slowHosts: 1}, handicap{sync: sync, slowHosts: 2})
		}
		for _, roundTrip := range []time.Duration{100 * ms, 200 * ms, 300 * ms, 400 * ms} {
			all = append(all, handicap{roundTrip: roundTrip})
		}
		for _, h := range all {
			h.profile = profile
			t.Run(h.String(), func(t *testing.T) { measureHandicap(t, h) })
		}
	}
}

func measureHandicap(t *testing.T, h handicap) {
	var times []time.Duration
	for seed := range *failovers {
		var took time.Duration
		var violations []string
		synctest.Test(t, func(t *testing.T) { took, violations = failOver(t, uint64(seed), h) })
		if len(violations) > 0 {
			fmt.Printf("%v: in failover %d, %s\n", h, seed+1, violations[0])
			return
		}
		times = append(times, took.Round(10*time.Millisecond))
	}
	slices.Sort(times)
	fmt.Printf("%v: median %v, longest %v\n", h, times[len(times)/2], times[len(times)-1])
}

// failOver partitions the leader of three nodes, and returns the time until both survivors have created
// a resource. Creates must then go on succeeding, also after a survivor's restart.
func failOver(t *testing.T, seed uint64, h handicap) (took time.Duration, violations []string) {
	l := startLasting(t, seed, h)
	l.slowDown()
	l.lose(l.lost[0], partitioned)
	took = l.requireService(l.createLimit())
	l.restartSurvivor()
	l.requireService(l.createLimit())
	return took, l.violations
}
