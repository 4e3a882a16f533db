package main

import (
	"io"
	"testing"
	"time"
)

func TestTheSteadyStateNeedsRemovalsAtTheRateOfArrivals(t *testing.T) {
	l := localCommand{Duration: steadyWithin / 4}
	for _, test := range []struct {
		removed []float64 // in each period, of 100 new keys
		want    bool
	}{
		{[]float64{100}, false},
		{[]float64{45, 100}, false},
		{[]float64{100, 85}, false},
		{[]float64{130, 115}, false},
		{[]float64{45, 95, 105}, true},
		{[]float64{45, 45, 45, 45}, true}, // the wait is over
	} {
		var all []period
		for _, removed := range test.removed {
			all = append(all, period{PerSecond: 100, RemovedPerSecond: removed})
		}
		if got := l.settled(all); got != test.want {
			t.Errorf("after %v, settled is %v", test.removed, got)
		}
	}
}

// Rates depend on the machine, so this test waits only for the first removal.
func TestKeysExpireInOnlyOneOfTheComparedClusters(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("takes long")
	}
	l := localCommand{
		Onced: onced(t), Dir: t.TempDir(),
		Duration: time.Second, Timeout: time.Minute, ValueBytes: byteRange{300, 500},
		Expiry: time.Second,
	}
	row, err := l.measureSteady(t.Context(), streams{progress: io.Discard}, 1, func(all []period) bool {
		return len(all) == 60 || len(all) > 0 && all[len(all)-1].RemovedPerSecond > 0
	})
	if err != nil || row.With.RemovedPerSecond == 0 || row.Without.RemovedPerSecond != 0 {
		t.Errorf("row %+v, error %v", row, err)
	}
	wantEmpty(t, l.Dir)
}

func TestARowIsTheMeanOfItsPeriods(t *testing.T) {
	got := meanOf([]period{
		{Operations: 600, PerSecond: 60, ServerCPU: new(3.0), RemovedPerSecond: 90, Lag: 2},
		{Operations: 900, PerSecond: 90, ServerCPU: new(1.0), RemovedPerSecond: 70, Lag: 1},
	})
	if got.Operations != 1500 || got.PerSecond != 75 || got.RemovedPerSecond != 80 || got.Lag != 2 || *got.ServerCPU != 2 || got.ClientCPU != nil {
		t.Errorf("got %+v", got)
	}
}

func TestTheLagIsThatOfTheOldestKey(t *testing.T) {
	lag := removalLag{ttl: 10 * time.Second}
	for _, s := range []struct{ second, created, removed, want float64 }{
		{0, 0, 0, 0}, {7, 50, 0, 0}, {9, 70, 0, 0}, {19, 150, 49, 2}, {20, 150, 50, 1}, {40, 150, 150, 0},
	} {
		if got := lag.sample(time.Unix(int64(s.second), 0), s.created, s.removed); got.Seconds() != s.want {
			t.Errorf("%+v: the lag is %v", s, got)
		}
	}
}
