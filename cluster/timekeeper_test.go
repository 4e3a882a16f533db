package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/cluster/clock"
)

func newClock(self string, wall func() time.Time) *watchedClock {
	return &watchedClock{clock.New(self, wall), wall}
}

func TestTimeFollowsTheLeaderAndNeverTheWallClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		truth := time.Now()
		c := newClock("b", func() time.Time { return time.Now().Add(-time.Hour) })
		if _, ok := c.skew(); ok {
			t.Error("skew is known before the leader was heard")
		}
		c.SetAnnounced(truth.UnixMilli())
		time.Sleep(3 * time.Second)
		if got, want := c.Now(), truth.Add(3*time.Second).UnixMilli(); got != want {
			t.Errorf("now = %d, want %d", got, want)
		}
		if skew, _ := c.skew(); skew != -time.Hour {
			t.Errorf("skew = %v, want -1h", skew)
		}
		c.SetApplied(truth.Add(time.Minute).UnixMilli())
		if got, want := c.Now(), truth.Add(time.Minute).UnixMilli(); got != want {
			t.Errorf("now = %d after an entry of a later time, want %d", got, want)
		}
	})
}

func TestTimeRunsOnAfterTheClocksWereSetBack(t *testing.T) {
	for name, c := range map[string]struct {
		before, after time.Duration // how far the clock is from true time
		corrected     bool          // after a while, it is set right
	}{
		"they were ahead":  {time.Minute, 0, false},
		"they fell behind": {0, -time.Hour, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				off := c.before
				clock := newClock("a", func() time.Time { return time.Now().Add(off) })
				clock.SetVoters([]string{"a"})
				commitFor := func(d time.Duration) (ms int64) {
					for end := time.Now().Add(d); ; time.Sleep(time.Second) {
						ms, _ = clock.Stamp()
						clock.SetAnnounced(ms)
						if clock.SetApplied(ms); !time.Now().Before(end) {
							return ms
						}
					}
				}
				first := commitFor(0)
				off = c.after
				commitFor(50 * time.Second)
				clock.StartTerm()
				if passed := commitFor(50*time.Second) - first; passed != 99_000 {
					t.Errorf("%d ms have passed in 100 s", passed)
				}
				if skew, _ := clock.skew(); skew != 0 || clock.AheadOfClocks() != c.before-c.after-time.Second {
					t.Errorf("the skew is %v, and cluster time is %v ahead", skew, clock.AheadOfClocks())
				}
				wait := 100 * time.Minute
				if c.corrected {
					off, wait = 0, 0
				}
				if got := commitFor(wait) - time.Now().UnixMilli(); got != 0 || clock.AheadOfClocks() != 0 {
					t.Errorf("in the end, cluster time is %d ms from true time, and %v ahead", got, clock.AheadOfClocks())
				}
			})
		})
	}
}

func TestALatePingIsNoSkew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var wrong time.Duration
		c := newClock("a", func() time.Time { return time.Now().Add(wrong) })
		c.SetAnnounced(time.Now().UnixMilli())
		for _, stall := range []time.Duration{2 * time.Second, time.Minute} {
			sent := time.Now()
			time.Sleep(stall)
			c.SetAnnounced(sent.UnixMilli())
			for _, wrong = range []time.Duration{0, 5 * time.Second} {
				if skew, _ := c.skew(); skew != wrong {
					t.Errorf("after a stall of %v, a clock that is %v ahead has a skew of %v", stall, wrong, skew)
				}
			}
			c.SetAnnounced(time.Now().UnixMilli())
		}
	})
}
