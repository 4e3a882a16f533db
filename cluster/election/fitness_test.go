package election

import (
	"testing"
	"time"
)

func TestFitness(t *testing.T) {
	fast, slow := Report{Age: 50 * ms, Sync: 2 * ms}, Report{Age: 50 * ms, Sync: 400 * ms}
	down, loading := Report{Age: time.Minute}, Report{Age: 50 * ms, Fitness: CannotApply}
	leader := func(writing time.Duration, peers ...Report) Health {
		return Health{Leads: true, Writing: writing, Peers: peers}
	}
	for name, c := range map[string]struct {
		health Health
		want   Fitness
	}{
		"all is well":                         {Health{Unapplied: 100, Applying: time.Second, Writing: 500 * ms}, Fit},
		"much to apply":                       {Health{Unapplied: 101}, Reluctant},
		"stopping":                            {Health{Draining: true}, Reluctant},
		"it has just begun to load":           {Health{Loading: true, Unapplied: 9000}, CannotApply},
		"its store is damaged":                {Health{Damaged: true}, CannotApply},
		"the disk of the state hangs":         {Health{Applying: 4 * time.Second}, CannotApply},
		"a follower's write hangs":            {Health{Writing: 501 * ms, Loading: true}, CannotWrite},
		"a leader's write is not late yet":    {leader(500*ms, fast, fast), Fit},
		"a faster quorum":                     {leader(501*ms, fast, fast), CannotWrite},
		"one of the others is slow too":       {leader(1200*ms, fast, slow), Fit},
		"but far less slow":                   {leader(1300*ms, fast, slow), CannotWrite},
		"one of the others is down":           {leader(5*time.Second, fast, down), Fit},
		"a report from before the write":      {leader(600*ms, fast, Report{Age: 700 * ms}), Fit},
		"one of the faster ones is loading":   {leader(600*ms, fast, loading), CannotWrite},
		"none of the faster ones can lead":    {leader(600*ms, loading, loading), Fit},
		"three of five are faster":            {leader(600*ms, fast, fast, fast, down), CannotWrite},
		"two of five are faster":              {leader(600*ms, fast, fast, slow, down), Fit},
		"a cluster of one has no alternative": {leader(5 * time.Second), Fit},
	} {
		if got := c.health.Fitness(); got != c.want {
			t.Errorf("%s: fitness %d, want %d", name, got, c.want)
		}
	}
}
