package shed

import (
	"container/list"
	"time"
)

// line has the requests that wait for one thing, oldest first. It measures their delay on a clock of its own, which
// advances only while requests are served. So an outage or a pause is no overload: a request that has waited 3 s for a
// quorum has waited 0.5 s on that clock.
type line struct {
	list.List // of *waiter
	clock     time.Duration
	servedAt  time.Time // when the clock last advanced

	// The line grows whenever it gets a sixteenth longer than grownTo. So the chance variations of a steady line do not count.
	grownTo            int
	growsSince, grewAt time.Duration // on the clock: the start of this run of growth, and its latest step
}

const (
	// maxStep is the most that the time between two served requests adds to the clock.
	maxStep = 500 * time.Millisecond
	// A line keeps growing if it has grown for growthTime, without a gap of more than growthGap.
	growthTime, growthGap = time.Second, 750 * time.Millisecond
)

type waiter struct {
	since  time.Duration // on the clock
	place  int           // at first; 1 if the line was empty
	called chan struct{} // closed when the wait is over, after the fields below are set

	// These are for a turn.
	turns           int
	late, endsRound bool

	// These are for the window.
	joinedAt, deadline time.Time // no deadline is zero
	ticket             Ticket
	err                error
}

// delay is what a line shows when its first request is looked at.
type delay struct {
	waited   time.Duration // the first request, so far
	expected time.Duration // the last request, in all
	growing  bool
}

func (l *line) join(w *waiter) *list.Element {
	if l.Len() == 0 {
		l.grownTo, l.growsSince = 0, l.clock
	}
	w.since, w.place, w.called = l.clock, l.Len()+1, make(chan struct{})
	if w.place > l.grownTo+l.grownTo/16+1 {
		l.grownTo = w.place
		l.grow()
	}
	return l.PushBack(w)
}

func (l *line) grow() {
	if l.clock-l.grewAt > growthGap {
		l.growsSince = l.clock
	}
	l.grewAt = l.clock
}

// first returns the oldest waiter. The line must not be empty, here and in delay.
func (l *line) first() *waiter { return l.Front().Value.(*waiter) }

func (l *line) delay() delay {
	w := l.first()
	waited := l.clock - w.since
	return delay{
		waited:   waited,
		expected: waited * time.Duration(l.Len()) / time.Duration(w.place),
		growing:  l.clock-l.grewAt <= growthGap && l.grewAt-l.growsSince >= growthTime,
	}
}

// call ends the wait of a waiter.
func (l *line) call(e *list.Element) {
	close(e.Value.(*waiter).called)
	l.Remove(e)
}

// advance notes that a request was served, and returns by how much the clock has advanced.
func (l *line) advance(now time.Time) time.Duration {
	step := min(now.Sub(l.servedAt), maxStep)
	l.clock, l.servedAt = l.clock+step, now
	return step
}
