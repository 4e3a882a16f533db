package cluster

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/virtual"
)

// While a host sleeps, its wall clock runs on, and its monotonic clock stands still.
func TestALeaseThatBeginsOnWakingLastsItsWholeTime(t *testing.T) {
	t.Parallel()
	for _, running := range []int{3, 2} {
		virtual.Run(t, fmt.Sprint(running, " nodes run"), func(t *testing.T) {
			c := startCluster(t, 3, nil)
			leader, follower := c.leaderAndFollower()
			if running == 2 {
				c.stop(3 - leader - follower)
			}
			for _, slept := range []time.Duration{4 * time.Second, 64 * time.Hour} {
				for _, at := range []int{leader, follower} {
					time.Sleep(pingInterval / 7) // the sleep begins between two pings
					for i := range 3 {
						c.skews[i].Add(int64(slept))
					}
					key := fmt.Sprintf("%v-%d", slept, at)
					c.begin(at, claimOf(key, "A", 3*time.Second, fsm.OnLapse_RETRY), 0, fsm.Code_GRANTED)
					time.Sleep(2 * time.Second)
					c.begin(at, claimOf(key, "B", 3*time.Second, fsm.OnLapse_RETRY), 0, fsm.Code_IN_FLIGHT)
				}
			}
		})
	}
}

func TestAClockThatWasReadBeforeASleepDoesNotCountOnWaking(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var slow atomic.Value // the id of the node whose clock's readings take 300 ms to arrive
		c := startCluster(t, 3, func(cfg *Config) {
			id, wall := cfg.NodeID, cfg.Clock
			cfg.Clock = func() time.Time {
				if slow.Load() == id {
					defer time.Sleep(300 * time.Millisecond)
				}
				return wall()
			}
		})
		leader, follower := c.leaderAndFollower()
		c.stop(3 - leader - follower)
		slow.Store(c.peers[follower].ID)
		time.Sleep(pingInterval * 3 / 2) // so one reading is on its way
		for i := range 3 {
			c.skews[i].Add(int64(64 * time.Hour))
		}
		c.begin(leader, claimOf("k", "A", time.Minute, fsm.OnLapse_RETRY), 0, fsm.Code_GRANTED)
		slow.Store("")
		time.Sleep(2 * time.Second)
		c.begin(leader, claimOf("k", "B", time.Minute, fsm.OnLapse_RETRY), 0, fsm.Code_IN_FLIGHT)
	})
}

func TestJumpsOfTheLeadersClockDelayWritesOnlyForAMoment(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		leader := c.leader()
		c.begin(leader, claimOf("held", "A", time.Minute, fsm.OnLapse_RETRY), 0, fsm.Code_GRANTED)
		for i := range 30 {
			c.skews[leader].Add(int64(time.Hour))
			startedAt := time.Now()
			c.begin(i%3, claimOf("held", "B", time.Minute, fsm.OnLapse_RETRY), 0, fsm.Code_IN_FLIGHT)
			if took := time.Since(startedAt); took > 500*time.Millisecond {
				t.Fatalf("the write after jump %d took %v", i, took)
			}
			time.Sleep(170 * time.Millisecond)
		}
	})
}
