package clock

import (
	"testing"
	"testing/synctest"
	"time"
)

const weekend = 64 * time.Hour

// leaderOfThree returns the clock of a leader that has just heard both peers. Its wall clock is ahead by *own.
func leaderOfThree(own *time.Duration) *Clock {
	c := New("a", func() time.Time { return time.Now().Add(*own) })
	c.SetVoters([]string{"a", "b", "c"})
	c.SetPeer("b", time.Now().UnixMilli(), time.Now())
	c.SetPeer("c", time.Now().UnixMilli(), time.Now())
	ms, _ := c.Stamp()
	c.SetAnnounced(ms)
	return c
}

func TestAfterAJumpOnlyLaterPingsCount(t *testing.T) {
	for name, tt := range map[string]struct {
		own, peers time.Duration // how far the clocks jump
		waits      bool
	}{
		"all sleep for a weekend":     {weekend, weekend, true},
		"all sleep for a moment":      {minJump * time.Millisecond, minJump * time.Millisecond, true},
		"the leader's jumps ahead":    {weekend, 0, true},
		"the leader's jumps a little": {(minJump - 1) * time.Millisecond, 0, false},
		"the leader's jumps back":     {-weekend, 0, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var own time.Duration
				c := leaderOfThree(&own)
				asked := time.Now()
				time.Sleep(time.Millisecond)
				own = tt.own
				for _, peer := range []string{"b", "c"} { // b responds before the leader notices the jump, and c after
					c.SetPeer(peer, asked.UnixMilli(), asked)
					if _, ok := c.Stamp(); ok == tt.waits {
						t.Fatalf("after %s has responded to a ping from before the jump, there is a stamp: %t", peer, ok)
					}
				}
				want := time.Now().Add(tt.peers).UnixMilli()
				c.SetPeer("b", want, time.Now())
				if got, ok := c.Stamp(); !ok || got != want {
					t.Errorf("the stamp is %d ms from the majority's time (%t)", got-want, ok)
				}
			})
		})
	}
}

func TestAClockThatKeepsJumpingStopsStampsOnlyForMoments(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var own time.Duration
		c := leaderOfThree(&own)
		stampedAt := time.Now()
		for range 100 {
			asked := time.Now()
			time.Sleep(100 * time.Millisecond)
			own += time.Hour
			c.SetPeer("b", time.Now().UnixMilli(), asked)
			if got, ok := c.Stamp(); ok {
				stampedAt = time.Now()
				if off := got - stampedAt.UnixMilli(); off != 0 {
					t.Fatalf("the stamp is %d ms from true time", off)
				}
			}
			if gap := time.Since(stampedAt); gap > 500*time.Millisecond {
				t.Fatalf("no stamp for %v", gap)
			}
		}
		time.Sleep(jumpWindow)
		own += weekend
		if _, ok := c.Stamp(); ok {
			t.Error("a jump no longer counts, although the clock has been steady")
		}
	})
}

func TestAStallIsNoJump(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w jumpWatch
		stallBefore := func() time.Time { time.Sleep(time.Minute); return time.Now() }
		stallAfter := func() time.Time { defer time.Sleep(time.Minute); return time.Now() }
		for i, wall := range []func() time.Time{time.Now, stallBefore, time.Now, stallAfter, time.Now} {
			if _, jumped := w.read(wall); jumped {
				t.Errorf("reading %d counts as a jump", i)
			}
		}
	})
}
