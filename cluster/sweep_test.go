package cluster

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestASweepLeavesTheLogToOthersUntilItIsFarBehind(t *testing.T) {
	const took = 12 * time.Millisecond
	for _, test := range []struct{ behind, want time.Duration }{
		{-time.Second, 36 * time.Millisecond}, // another leader's clock may have been ahead
		{0, 36 * time.Millisecond},
		{15 * time.Second, 36 * time.Millisecond},
		{30 * time.Second, 12 * time.Millisecond},
		{45 * time.Second, 4 * time.Millisecond},
		{time.Minute, 0},
		{1000 * time.Hour, 0},
	} {
		if got := sweepPause(sweepLimit, 0, took, test.behind); got.Round(time.Microsecond) != test.want {
			t.Errorf("%v behind it pauses %v; want %v", test.behind, got, test.want)
		}
		if got := sweepPause(sweepLimit-1, 0, took, test.behind); got.Round(time.Microsecond) != max(test.want, minSweepInterval) {
			t.Errorf("%v behind, and with nothing left, it pauses %v", test.behind, got)
		}
	}
}

// An entry may take long once, because there is no leader or a disk hangs. The next sweep must
// not wait for three times as long.
func TestASweepGoesOnSoonAfterAnEntryThatTookLong(t *testing.T) {
	if got := sweepPause(1, 0, 10*time.Second, 0); got != maxSweepPause {
		t.Errorf("after 10 s it pauses %v; want %v", got, maxSweepPause)
	}
}

func TestASweepFollowsTheArrivalsWithinItsBounds(t *testing.T) {
	const ms = time.Millisecond
	for name, test := range map[string]struct {
		count, target uint32
		arrived       uint64
		took, pause   time.Duration
	}{
		"few keys arrive":            {count: 250, arrived: 31, took: 12 * ms, target: 62, pause: 36 * ms},
		"first the pause shrinks":    {count: 250, arrived: 100, took: 12 * ms, target: 200, pause: 3 * ms},
		"then the entries grow":      {count: 250, arrived: 400, took: 12 * ms, target: 800},
		"up to a bound":              {count: 2000, arrived: 9000, took: 100 * ms, target: maxSweepLimit},
		"large records":              {count: 250, arrived: 1000, took: 400 * ms, target: 312},
		"large records follow small": {count: 2000, arrived: 1000, took: 2000 * ms, target: 500},
		"a coarse clock":             {count: 250, arrived: 400, target: 800},
	} {
		target := sweepTarget(test.count, test.arrived, test.took)
		if pause := sweepPause(test.count, target, test.took, 0).Round(time.Microsecond); target != test.target || pause != test.pause {
			t.Errorf("%s: target %d, pause %v; want %d, %v", name, target, pause, test.target, test.pause)
		}
	}
}

// Entries of sweepLimit could not keep up with these callers, even without a pause. The slow network
// keeps the number of keys small.
func TestTheSweepKeepsUpWithManyCallers(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		const callers, ttl, maxLag = 600, time.Second, time.Second
		c := startCluster(t, 3, withRoundTrip(80*time.Millisecond))
		c.inOneTerm(func(leader int) error {
			n, end := c.nodes[leader], time.Now().Add(2*ttl+maxLag)
			var running sync.WaitGroup
			defer running.Wait()
			for caller := range callers {
				running.Go(func() {
					for i := 0; time.Now().Before(end); i++ {
						key := fmt.Sprint(caller, "-", i)
						if _, err := n.Propose(t.Context(), &fsm.Command{
							Kind: fsm.Kind_CREATE, Namespace: "default", Key: key, Surface: fsm.Surface_SURFACE_CREATE, Ttl: ttl.Milliseconds(),
							ResourceId: key, Response: fsm.NewResponse(201, nil, nil),
						}); err != nil {
							t.Error(err)
							return
						}
					}
				})
			}
			time.Sleep(ttl)
			created := n.state.Meta().Resources
			time.Sleep(ttl + maxLag)
			meta := n.state.Meta()
			if removed := meta.Resources - meta.Completed; created < 2*callers || removed < created {
				return fmt.Errorf("%d keys expired %v ago or earlier, and %d are removed", created, maxLag, removed)
			}
			return nil
		})
	})
}
