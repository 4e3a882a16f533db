package shed

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	_ "github.com/onced/onced/internal/tests/virtual" // it keeps the race detector from crashing in virtual time
)

// rig has a Gate in front of a log that stores 100 keys a second: 10 with each entry.
type rig struct {
	*Gate
	t       *testing.T
	queue   chan chan struct{}
	timeout time.Duration
	stalled atomic.Bool // there is no quorum
	callers sync.WaitGroup
	ctx     context.Context // ends with the test

	stored, refused, timedOut atomic.Int64
}

func withRig(t *testing.T, test func(*rig)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		r := &rig{Gate: NewGate(30), t: t, queue: make(chan chan struct{}, 30), timeout: 10 * time.Second, ctx: ctx}
		r.callers.Go(func() {
			for r.sleep(100 * time.Millisecond) {
				for n := min(len(r.queue), 10); n > 0 && !r.stalled.Load(); n-- {
					close(<-r.queue)
				}
			}
		})
		defer r.callers.Wait()
		defer cancel()
		test(r)
	})
}

// sleep reports whether the test still runs after d.
func (r *rig) sleep(d time.Duration) bool {
	time.Sleep(d)
	return r.ctx.Err() == nil
}

// try sends one key. It returns the pause that a refusal asks for.
func (r *rig) try() (pause time.Duration) {
	ctx, cancel := context.WithTimeout(r.ctx, r.timeout)
	defer cancel()
	ticket, err := r.Enter(ctx, 1, 1)
	if refusal, ok := errors.AsType[*Refusal](err); ok {
		if r.refused.Add(1); refusal.RetryAfter < minPause || refusal.RetryAfter > maxPause {
			r.t.Errorf("a pause of %v", refusal.RetryAfter)
		}
		return refusal.RetryAfter
	} else if err != nil {
		r.timedOut.Add(1)
		return 0
	}
	done := make(chan struct{})
	select {
	case r.queue <- done:
	case <-r.ctx.Done():
	}
	select {
	case <-done:
	case <-r.ctx.Done():
	}
	if r.Leave(ticket, true); ctx.Err() == nil {
		r.stored.Add(1)
	} else {
		r.timedOut.Add(1)
	}
	return 0
}

// arrive sends keys in an open loop, from callers that do not retry.
func (r *rig) arrive(perSecond, seconds int) {
	for range perSecond * seconds {
		r.callers.Go(func() { r.try() })
		time.Sleep(time.Second / time.Duration(perSecond))
	}
}

// work starts workers that send one key after another. After a refusal they pause for at most patience.
func (r *rig) work(workers int, patience time.Duration) {
	for range workers {
		r.callers.Go(func() {
			for r.sleep(min(r.try(), patience)) {
			}
		})
	}
}

// wants checks the counts since its last call.
func (r *rig) wants(when string, leastStored int64, refusals bool) {
	r.t.Helper()
	stored, refused, timedOut := r.stored.Swap(0), r.refused.Swap(0), r.timedOut.Swap(0)
	if stored < leastStored || refused > 0 != refusals || timedOut > 0 {
		r.t.Errorf("%s: %d stored, %d refused, %d timed out; want %d stored, and refusals: %t", when, stored, refused, timedOut, leastStored, refusals)
	}
}

func TestABurstOfEightSecondsIsServed(t *testing.T) {
	withRig(t, func(r *rig) {
		for range 800 {
			r.callers.Go(func() { r.try() })
		}
		r.arrive(20, 12)
		r.wants("after the burst", 1000, false)
	})
}

func TestWorkersThatStartOneAfterAnotherAreServed(t *testing.T) {
	for timeout, workers := range map[time.Duration]int{10 * time.Second: 700, 30 * time.Second: 2000} {
		withRig(t, func(r *rig) {
			r.timeout = timeout
			for range 50 {
				r.work(workers/50, maxPause)
				time.Sleep(100 * time.Millisecond)
			}
			time.Sleep(30 * time.Second)
			r.wants("with a timeout of "+timeout.String(), 3450, false)
		})
	}
}

func TestTheWindowIsSmallOnlyDuringAnOverloadOrWhileKeysAreSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const capacity = 2000
		g := NewGate(capacity)
		wants := func(when string, want int) {
			t.Helper()
			ended, cancel := context.WithCancel(t.Context())
			cancel()
			var tickets []Ticket
			for range capacity + 1 {
				if ticket, err := g.Enter(ended, 1, 1); err == nil {
					tickets = append(tickets, ticket)
				}
			}
			if len(tickets) != want {
				t.Errorf("%s, %d keys have entered, want %d", when, len(tickets), want)
			}
			for _, ticket := range tickets {
				g.Leave(ticket, false)
			}
		}
		wants("at first", capacity)
		g.overload.judge(time.Now(), delay{waited: time.Minute, expected: time.Minute, growing: true}, longWait)
		wants("in an overload", minKeys)
		time.Sleep(calmAfter)
		wants("afterwards", capacity)
		slow, _ := g.Enter(t.Context(), 1, 1)
		store := func() {
			time.Sleep(maxStep)
			ticket, _ := g.Enter(t.Context(), 1, 1)
			g.Leave(ticket, true)
		}
		for range 5 {
			store()
		}
		g.Leave(slow, true)
		wants("after a slow key", minKeys+2)
		store()
		wants("after a fast one", capacity)
	})
}

// They keep the line from ever showing a wait of more than 5 s.
func TestCallersThatGiveUpShowAnOverloadToo(t *testing.T) {
	withRig(t, func(r *rig) {
		r.timeout = 5200 * time.Millisecond
		if r.arrive(125, 40); !r.Overloaded() {
			t.Errorf("no overload, although %d callers gave up", r.timedOut.Load())
		}
	})
}

func TestOfABurstBeyondTheTimeoutOnlyTheRestIsRefused(t *testing.T) {
	withRig(t, func(r *rig) {
		for range 2000 {
			r.callers.Go(func() { r.try() })
		}
		time.Sleep(11 * time.Second)
		r.wants("after the burst", 950, true)
	})
}

func TestSteadyWorkersAreServedThoughEachKeyWaitsForSeconds(t *testing.T) {
	withRig(t, func(r *rig) {
		r.work(600, maxPause)
		time.Sleep(20 * time.Second)
		r.stalled.Store(true)
		time.Sleep(3 * time.Second)
		r.stalled.Store(false)
		time.Sleep(20 * time.Second)
		r.wants("with a stall", 3900, false)
	})
}

func TestAnOutageIsNoOverload(t *testing.T) {
	withRig(t, func(r *rig) {
		r.arrive(50, 2)
		r.stalled.Store(true)
		r.arrive(50, 5)
		r.stalled.Store(false)
		r.arrive(50, 8)
		r.wants("after an outage of 5 s", 740, false)
		r.stalled.Store(true)
		r.arrive(50, 30)
		if r.Refusals() > 0 || r.Overloaded() || r.timedOut.Load() == 0 {
			r.t.Errorf("in a long outage, %d keys were refused and %d timed out", r.Refusals(), r.timedOut.Load())
		}
	})
}

func TestASurgeIsRefusedForAsLongAsItLasts(t *testing.T) {
	for perSecond, seconds := range map[int]int{125: 50, 200: 10, 1000: 10} {
		withRig(t, func(r *rig) {
			r.arrive(perSecond, seconds)
			if !r.Overloaded() || r.Waiting() > int64(perSecond)/2 {
				t.Errorf("at %d a second: overloaded: %t, with %d in line", perSecond, r.Overloaded(), r.Waiting())
			}
			r.arrive(perSecond, 90) // with several probations
			r.wants("in the surge", 9900, true)
			r.arrive(40, 15)
			r.refused.Store(0)
			if r.arrive(40, 5); r.Overloaded() {
				t.Errorf("the overload at %d a second has not ended", perSecond)
			}
			r.wants("after the surge", 700, false)
		})
	}
}

func TestAnOverloadEndsThoughWorkersKeepTheLineLong(t *testing.T) {
	for _, patience := range []time.Duration{10 * time.Millisecond, time.Second, maxPause} {
		withRig(t, func(r *rig) {
			r.work(700, patience)
			r.arrive(200, 10)
			time.Sleep(maxOverload)
			r.wants("in the surge", 3800, true)
			time.Sleep(3 * probation)
			r.wants("after the surge", 17000, false)
		})
	}
}

func TestALineThatALimitKeepsShortShowsAnOverloadToo(t *testing.T) {
	withRig(t, func(r *rig) {
		r.work(600, maxPause)
		if err := r.TurnAway(1); err != nil {
			t.Errorf("the first request beyond the limit: %v", err)
		}
		for range 50 {
			time.Sleep(100 * time.Millisecond)
			_ = r.TurnAway(1)
		}
		if _, ok := errors.AsType[*Refusal](r.TurnAway(1)); !ok {
			t.Error("a request beyond the limit gets no pause")
		}
		r.wants("with requests beyond the limit", 400, true)
	})
}

func TestThePauseGrowsWithTheKeysThatWereRefused(t *testing.T) {
	var o overload
	now := time.Now()
	for refused := range 100_000 {
		switch pause := o.refuse(now, 1, 1000); {
		case refused < 100 && pause > 4*time.Second, refused == 6000 && (pause < 5*time.Second || pause > 16*time.Second),
			pause < minPause, pause > maxPause, pause%time.Second != 0:
			t.Fatalf("after %d refusals, a pause of %v", refused, pause)
		}
	}
}
