package shed

import (
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// The goroutine that stands for Raft's becomes runnable behind 5,000 requests.
func TestOtherWorkPassesTheRequestsThatAwaitATurn(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	g := NewGate(1)
	var all sync.WaitGroup
	var served atomic.Int64
	synctest.Test(t, func(t *testing.T) {
		start := make(chan struct{})
		for range 5000 {
			all.Go(func() {
				<-start
				g.AwaitTurn()
				served.Add(1)
			})
		}
		synctest.Wait()
		close(start)
		runtime.Gosched()
		if n := served.Load(); n > 2500 {
			t.Errorf("%d requests went first", n)
		}
		all.Wait()
	})
}

// nextRound lets requests 0 to 19 wait for a turn, and describes those of the next round: "0 1 19late".
func nextRound(turns *Turns, waited time.Duration) (round string) {
	var waiters []*waiter
	for range 20 {
		waiters = append(waiters, &waiter{turns: 1})
		turns.line.join(waiters[len(waiters)-1])
	}
	turns.line.clock, turns.line.servedAt = turns.line.clock+waited, time.Now()
	turns.beginRound()
	for i, w := range waiters {
		select {
		case <-w.called:
			round += fmt.Sprint(" ", i, map[bool]string{true: "late"}[w.late])
		default:
		}
	}
	return round
}

func TestTurnsGoToTheNewestOnlyAtAnOverloadedNode(t *testing.T) {
	const inOrder = " 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15"
	const newestFirst = " 0late 1late 2late 3late 8 9late 10late 11 12late 13late 14 15late 16late 17 18late 19late"
	for _, c := range []struct {
		name       string
		overloaded bool
		waited     time.Duration
		want       string
	}{
		{"a burst", false, 4 * time.Second, inOrder},
		{"an overload with a short line", true, 200 * time.Millisecond, inOrder},
		{"an overload with a long line", true, 300 * time.Millisecond, newestFirst},
		{"a line that a load balancer keeps from growing", false, 6 * time.Second, newestFirst},
	} {
		synctest.Test(t, func(t *testing.T) {
			g := NewGate(1)
			if c.overloaded {
				g.overload.beganAt, g.overload.refusedAt = time.Now(), time.Now()
			}
			if got := nextRound(g.turns, c.waited); got != c.want {
				t.Errorf("%s: the turns go to%s, want%s", c.name, got, c.want)
			}
		})
	}
}

// The node is idle for a minute, and then a burst fills a round.
func TestTheTimeBeforeALineFormsIsNoWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var seen delay
		turns := newTurns(RequestsPerRound, func(d delay) bool { seen = d; return false })
		for range 10 {
			time.Sleep(time.Minute)
			turns.left = 0
			var burst sync.WaitGroup
			for range 3 {
				burst.Go(func() { turns.Await() })
			}
			synctest.Wait()
			time.Sleep(time.Millisecond)
			turns.beginRound()
			burst.Wait()
			if seen.waited != time.Millisecond {
				t.Fatalf("the burst has waited for %v, want 1ms", seen.waited)
			}
		}
	})
}

func TestANewLineHasNotGrownBefore(t *testing.T) {
	var l line
	l.clock += growthGap // of rounds for which nobody had to wait
	for range 2 {
		l.join(&waiter{turns: 1})
		l.join(&waiter{turns: 1})
		l.clock += growthTime / 2
	}
	if l.delay().growing {
		t.Errorf("a line that has grown for %v counts as growing", growthTime/2)
	}
}
