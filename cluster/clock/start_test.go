package clock

import (
	"testing"
	"testing/synctest"
	"time"
)

// skews says how far the clock of each peer that responds is from true time.
type skews = map[string]time.Duration

// pingUntilStamp pings like a leader, for up to limit. It returns how long there was no stamp.
func pingUntilStamp(c *Clock, limit time.Duration, peers skews) time.Duration {
	for began := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		for id, skew := range peers {
			c.SetPeer(id, time.Now().Add(skew).UnixMilli(), time.Now())
		}
		if _, ok := c.Stamp(); ok || time.Since(began) >= limit {
			return time.Since(began)
		}
	}
}

func wantsWait(t *testing.T, c *Clock, want time.Duration, peers skews) {
	t.Helper()
	if got := pingUntilStamp(c, time.Hour, peers); got != want {
		t.Errorf("the first stamp came after %v, want %v", got, want)
	}
}

func TestHowLongALeaderWaitsAfterAStart(t *testing.T) {
	const s = time.Second
	slow := skews{"b": -time.Hour}
	nothing := func(*Clock) {}
	waits10s := func(c *Clock) { pingUntilStamp(c, 10*s, slow) }
	for name, tt := range map[string]struct {
		before func(*Clock)
		peers  skews
		want   time.Duration
	}{
		"a clock is 10 s behind":       {nothing, skews{"b": -10 * s}, 0},
		"a clock is 10 s ahead":        {nothing, skews{"b": 10 * s}, 0},
		"a clock is further behind":    {nothing, skews{"b": -10*s - time.Millisecond}, 30 * s},
		"a clock is further ahead":     {nothing, skews{"b": 10*s + time.Millisecond}, 30 * s},
		"the wrong clock has no vote":  {nothing, skews{"b": 0, "d": -time.Hour}, 0},
		"cluster time was heard":       {func(c *Clock) { c.SetAnnounced(time.Now().UnixMilli()) }, slow, 0},
		"two of five are silent":       {func(c *Clock) { c.SetVoters([]string{"a", "b", "c", "d", "e"}) }, skews{"b": -time.Hour, "c": 0}, 30 * s},
		"three of five agree":          {func(c *Clock) { c.SetVoters([]string{"a", "b", "c", "d", "e"}) }, skews{"b": -time.Hour, "c": 0, "d": 0}, 0},
		"two voters agree":             {func(c *Clock) { c.SetVoters([]string{"a", "b"}) }, skews{"b": 0}, 0},
		"two voters disagree":          {func(c *Clock) { c.SetVoters([]string{"a", "b"}) }, slow, 30 * s},
		"the third voter responds":     {waits10s, skews{"b": -time.Hour, "c": 0}, 0},
		"the clock is corrected":       {waits10s, skews{"b": 0}, 0},
		"the other voter falls silent": {waits10s, nil, 20 * s},
		"it leads again an hour later": {func(c *Clock) { waits10s(c); time.Sleep(time.Hour); c.StartTerm() }, slow, 20 * s},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := New("a", time.Now)
				c.SetVoters([]string{"a", "b", "c"})
				c.SetApplied(time.Now().Add(-time.Hour).UnixMilli())
				tt.before(c)
				wantsWait(t, c, tt.want, tt.peers)
			})
		})
	}
}
