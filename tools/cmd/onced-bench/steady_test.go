package main

import (
	"io"
	"testing"
	"time"
)

func TestTheSteadyStateNeedsRemovalsAtTheRateOfArrivals(t *testing.T) {
	l := localCommand{loadOptions: loadOptions{Duration: steadyWithin / 4}}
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
			all = append(all, period{cell: cell{PerSecond: 100}, RemovedPerSecond: removed})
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
		clusterOptions: clusterOptions{Onced: onced(t), Dir: t.TempDir()},
		loadOptions:    loadOptions{Duration: time.Second, Timeout: time.Minute, ValueBytes: byteRange{300, 500}},
		Expiry:         time.Second,
	}
	row, err := l.measureSteady(t.Context(), streams{progress: io.Discard}, 1, func(all []period) bool {
		return len(all) == 60 || len(all) > 0 && all[len(all)-1].RemovedPerSecond > 0
	})
	if err != nil || row.With.RemovedPerSecond == 0 || row.Without.RemovedPerSecond != 0 {
		t.Errorf("row %+v, error %v", row, err)
	}
	wantEmpty(t, l.Dir)
}
