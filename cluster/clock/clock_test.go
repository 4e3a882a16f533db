package clock

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestStampIsTheHighestTimeThatAMajorityHasReached(t *testing.T) {
	const hour = time.Hour
	for _, tt := range []struct {
		name  string
		own   time.Duration // how far the leader's clock is from true time
		peers map[string]time.Duration
		want  time.Duration
		ok    bool
	}{
		{"all agree", 0, map[string]time.Duration{"b": 0, "c": 0}, 0, true},
		{"the leader is an hour ahead", hour, map[string]time.Duration{"b": 0, "c": 0}, 0, true},
		{"the leader is an hour behind", -hour, map[string]time.Duration{"b": 0, "c": 0}, 0, true},
		{"a follower is an hour ahead", 0, map[string]time.Duration{"b": hour, "c": 0}, 0, true},
		{"a follower is an hour behind", 0, map[string]time.Duration{"b": 0, "c": -hour}, 0, true},
		{"one peer is not heard", 0, map[string]time.Duration{"b": -hour}, -hour, true},
		{"no peer is heard: grant nothing", 0, nil, 0, false},
		{"one that is no voter does not count", 0, map[string]time.Duration{"d": hour}, 0, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				now := time.Now()
				c := New("a", func() time.Time { return time.Now().Add(tt.own) })
				c.SetVoters([]string{"a", "b", "c"})
				for id, skew := range tt.peers {
					c.SetPeer(id, now.Add(skew).UnixMilli(), time.Now())
				}
				if tt.ok && len(tt.peers) == 1 { // the two clocks disagree
					wantsWait(t, c, MaxStartWait, tt.peers)
				}
				time.Sleep(readingTimeout) // readings advance by themselves
				got, ok := c.Stamp()
				if ok != tt.ok {
					t.Fatalf("stamp ok = %v, want %v", ok, tt.ok)
				}
				if want := time.Now().Add(tt.want).UnixMilli(); ok && got != want {
					t.Errorf("stamp is %v from true time, want %v", time.Duration(got-time.Now().UnixMilli())*time.Millisecond, tt.want)
				}
			})
		})
	}
}

// A late response shows what the clock was, not what it is.
func TestALateResponseHoldsTimeBackForNoLease(t *testing.T) {
	const late = 400 * time.Millisecond
	for fraction := time.Duration(0); fraction < time.Millisecond; fraction += 70 * time.Microsecond {
		synctest.Test(t, func(t *testing.T) {
			c := New("a", time.Now)
			c.SetVoters([]string{"a", "b", "c"})
			c.SetAnnounced(time.Now().UnixMilli()) // from the leader of the last term
			c.SetAnnounced(time.Now().Add(-late).UnixMilli())
			skew := time.Duration(0)
			response := func(after time.Duration) {
				time.Sleep(fraction)
				asked, wall := time.Now(), time.Now().Add(skew).UnixMilli()
				time.Sleep(after + fraction)
				c.SetPeer("b", wall, asked)
				c.SetPeer("c", wall, asked)
				got, ok := c.Stamp()
				if off := got - time.Now().Add(skew).UnixMilli(); !ok || off < -1 || off > 1 {
					t.Errorf("after a response that took %v, %v late, stamp is %d ms from true time", after, fraction, off)
				}
			}
			for _, after := range []time.Duration{late, 0, late, late, 0, late} {
				response(after)
			}
			skew = -time.Hour // a majority's
			response(late)
		})
	}
}

// A later announcement counts until all recent ones are lower.
func TestTheLeadersTimeMayBeSetBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New("a", time.Now)
		tell := func(off, within time.Duration) (ahead time.Duration) {
			for startedAt := time.Now(); time.Since(startedAt) < within; time.Sleep(100 * time.Millisecond) {
				c.SetAnnounced(time.Now().Add(off).UnixMilli())
			}
			return time.Duration(c.Latest()-time.Now().UnixMilli()) * time.Millisecond
		}
		if ahead := tell(0, time.Minute); ahead != 0 {
			t.Errorf("latest is %v ahead of what the leader tells", ahead)
		}
		if ahead := tell(-time.Second, readingTimeout); ahead != 0 {
			t.Errorf("latest is %v after old messages, want true time", ahead)
		}
		if ahead := tell(-time.Second, 2*readingTimeout); ahead != -time.Second {
			t.Errorf("latest is %v from true time after the leader was set back, want -1s", ahead)
		}
	})
}

func TestAVoterThatIsAwayIsWhereClusterTimeWas(t *testing.T) {
	const hour = time.Hour
	for _, tt := range []struct {
		name  string
		own   time.Duration
		other time.Duration // the clock of the voter that responds
		told  time.Duration // cluster time, as the last leader announced it
		want  time.Duration
	}{
		{"the other is an hour behind", 0, -hour, 0, 0},
		{"the other is an hour ahead", 0, hour, 0, 0},
		{"the leader is an hour behind", -hour, 0, 0, 0},
		{"the leader is an hour ahead", hour, 0, 0, 0},
		{"cluster time was behind", 0, 0, -hour, 0},
		{"cluster time was ahead", 0, 0, hour, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := New("a", func() time.Time { return time.Now().Add(tt.own) })
				c.SetVoters([]string{"a", "b", "away"})
				c.SetAnnounced(time.Now().Add(tt.told).UnixMilli())
				time.Sleep(10 * time.Minute) // without a leader all clocks continue
				c.StartTerm()
				if _, ok := c.Stamp(); ok {
					t.Error("stamp has a time before a quorum was heard")
				}
				c.SetPeer("b", time.Now().Add(tt.other).UnixMilli(), time.Now())
				got, ok := c.Stamp()
				if off := got - time.Now().Add(tt.want).UnixMilli(); !ok || off < 0 || off > 1 {
					t.Errorf("stamp is %v from true time (%v), want %v", time.Duration(got-time.Now().UnixMilli())*time.Millisecond, ok, tt.want)
				}
			})
		})
	}
}

func TestAClockThatIsNotHeardAnyMoreCountsForAWhileOnly(t *testing.T) {
	const hour = time.Hour
	for _, tt := range []struct {
		name string
		own  time.Duration // how far the leader's clock is from true time after 10 s
		was  time.Duration // the same for the clock of the voter that is lost
		b    bool          // the other voter responds
	}{
		{"it was ahead, and the leader's goes ahead later", hour, hour, true},
		{"it was behind, and the leader's falls behind later", -hour, -hour, true},
		{"nobody is heard, and the leader's goes ahead", hour, 0, false},
		{"nobody is heard, and the leader's falls behind", -hour, 0, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				own := time.Duration(0)
				c := New("a", func() time.Time { return time.Now().Add(own) })
				c.SetVoters([]string{"a", "b", "gone"})
				c.SetPeer("gone", time.Now().Add(tt.was).UnixMilli(), time.Now())
				c.SetPeer("b", time.Now().UnixMilli(), time.Now())
				startedAt := time.Now()
				for time.Since(startedAt) < time.Hour { // like the leader
					c.Stamp() // before it pings
					if tt.b {
						c.SetPeer("b", time.Now().UnixMilli(), time.Now())
					}
					got, ok := c.Stamp()
					waits := own > 0 && !tt.b // for a response from after its jump
					if off := time.Duration(got-time.Now().UnixMilli()) * time.Millisecond; ok == waits || ok && off != 0 {
						t.Fatalf("after %v stamp is %v from true time (%v)", time.Since(startedAt), off, ok)
					}
					if ok {
						c.SetAnnounced(got)
					}
					time.Sleep(100*time.Millisecond + 700*time.Microsecond)
					if time.Since(startedAt) > 10*time.Second {
						own = tt.own
					}
				}
			})
		})
	}
}

func TestAfterAStartAVoterThatIsAwayIsWhereTheLastEntryWas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New("a", time.Now)
		c.SetVoters([]string{"a", "b", "away"})
		c.SetApplied(time.Now().Add(-time.Minute).UnixMilli())
		time.Sleep(time.Second)
		if _, ok := c.Stamp(); ok {
			t.Error("stamp has a time before a quorum was heard")
		}
		wantsWait(t, c, MaxStartWait, skews{"b": -time.Hour})
		if got, ok := c.Stamp(); !ok || got != time.Now().Add(-time.Minute).UnixMilli() {
			t.Errorf("stamp is %v from true time (%v), want a minute behind: a clock an hour behind holds time back",
				time.Duration(got-time.Now().UnixMilli())*time.Millisecond, ok)
		}
	})
}

func TestANewTermForgetsTheClocksOfTheLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New("a", time.Now)
		c.SetVoters([]string{"a", "b", "c"})
		c.SetPeer("b", time.Now().UnixMilli(), time.Now())
		if _, ok := c.Stamp(); !ok {
			t.Fatal("two of three clocks are known, and stamp has no time")
		}
		c.StartTerm()
		if _, ok := c.Stamp(); ok {
			t.Error("stamp has a time before a quorum was heard in the new term")
		}
	})
}

func TestASingleNodeNeedsNoOtherClock(t *testing.T) {
	c := New("a", time.Now)
	c.SetVoters([]string{"a"})
	if _, ok := c.Stamp(); !ok {
		t.Error("a cluster of one has no time")
	}
}

func TestOneOfTwoClocksMayBeSetWrong(t *testing.T) {
	for _, skew := range []time.Duration{-time.Hour, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			c := New("a", time.Now)
			c.SetVoters([]string{"a", "b"})
			c.SetAnnounced(time.Now().UnixMilli())
			for range 600 {
				time.Sleep(100 * time.Millisecond)
				c.SetPeer("b", time.Now().Add(skew).UnixMilli(), time.Now())
				got, ok := c.Stamp()
				if off := got - time.Now().UnixMilli(); !ok || off != 0 {
					t.Fatalf("with a clock that is off by %v, the stamp is off by %d ms (ok: %v)", skew, off, ok)
				}
				c.SetAnnounced(got)
			}
		})
	}
}
