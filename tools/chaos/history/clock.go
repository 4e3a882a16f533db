package history

import (
	"sync"
	"time"
)

// ClockStep says that the machine's wall clock jumped at some moment between Begin and End, as it does
// after a sleep, and regularly in some virtual machines. The times of a history do not jump with it, but
// the time by which the nodes expire keys does.
type ClockStep struct {
	Begin Nano `json:"begin_ns"`
	End   Nano `json:"end_ns"`
	By    Nano `json:"by_ns"` // negative for a step back
}

const (
	readClockEvery = 20 * time.Millisecond
	// smallestStep is well within the checker's margin. Smaller steps add up until they reach it.
	smallestStep = Nano(50 * time.Millisecond)
	// stepSpreadsIn is how long cluster time may take to follow a step: the leader must first read its peers' clocks.
	stepSpreadsIn = Nano(time.Second)
)

// Shortens reports whether the step can shorten a TTL or a lease that began at this time. A step back
// cannot: it only delays an expiry.
func (s *ClockStep) Shortens(began Nano) bool { return s.By > 0 && began <= s.End+stepSpreadsIn }

// WatchClock records the steps of the wall clock until stop is called, which must be before Finish, and may
// be repeated. clock gives the times of the history.
func (w *Writer) WatchClock(clock func() Nano, wall func() time.Time) (stop func()) {
	lastAt, known := readOffset(clock, wall)
	look := func() {
		at, offset := readOffset(clock, wall)
		if by := offset - known; max(by, -by) >= smallestStep {
			w.ClockStep(&ClockStep{Begin: lastAt, End: clock(), By: by})
			known = offset
		}
		lastAt = at
	}
	stopped := make(chan struct{})
	var watching sync.WaitGroup
	watching.Go(func() {
		for tick := time.Tick(readClockEvery); ; {
			select {
			case <-tick:
				look()
			case <-stopped:
				look()
				return
			}
		}
	})
	return sync.OnceFunc(func() {
		close(stopped)
		watching.Wait()
	})
}

// readOffset returns the time of clock, and how far the wall clock is ahead of it. If the process stalls
// between the two readings, that would look like a step, so it reads both again.
func readOffset(clock func() Nano, wall func() time.Time) (at, offset Nano) {
	for {
		at = clock()
		offset = Nano(wall().UnixNano()) - at
		if clock()-at < smallestStep/10 {
			return at, offset
		}
	}
}
