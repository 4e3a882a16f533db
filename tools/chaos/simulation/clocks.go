// This file makes the hosts' clocks wrong, as far as onced promises to bear that.

package simulation

import (
	"fmt"
	"time"
)

const (
	// readingLifetime is how long a leader may still use a reading of a clock after it was set right.
	readingLifetime = 700 * time.Millisecond
	// silentReadingLifetime is the same for a node that has fallen silent since.
	silentReadingLifetime = 3*time.Second + readingLifetime
)

// wrongClocks keeps a majority of the voters' clocks right, which cluster time needs. Only one clock is wrong at a
// time, and the leader's old readings count as wrong too.
type wrongClocks struct {
	turn       chan struct{} // a lock that can be held while time passes. It guards the rest
	host       *host         // whose clock was wrong last
	rightSince time.Time
	// loneVoter is the id of a node that is, or is about to be, the only voter. Its clock alone is cluster time. If
	// that were fast, keys would rightly expire early, so it is only ever slow.
	loneVoter string
}

func (c *wrongClocks) lock() (unlock func()) {
	c.turn <- struct{}{}
	return func() { <-c.turn }
}

// setLoneVoter waits until no clock is wrong, and sets loneVoter.
func (c *wrongClocks) setLoneVoter(id string) {
	defer c.lock()()
	c.loneVoter = id
}

// wrongClockHost returns the host whose clock may be wrong now. In a cluster of a fixed shape, it is always the same.
func (l *lane) wrongClockHost() *host {
	if !l.o.Shapes {
		return l.host(int(l.o.Seed % nodes))
	}
	if time.Since(l.clocks.rightSince) > silentReadingLifetime {
		l.clocks.host = l.pickHost()
	}
	return l.clocks.host
}

// wrongClock sets a clock ahead, and lets it gain rate seconds per second, for a while. Both
// may be negative. It records when a clock was slow: if another node was absent at that time, the
// cluster may have followed the slow clock.
func (l *lane) wrongClock(f *Fault, ahead time.Duration, rate float64) {
	defer l.clocks.lock()()
	h := l.wrongClockHost()
	alone := h.id == l.clocks.loneVoter
	if alone {
		ahead, rate = -ahead.Abs(), min(rate, -rate)
	}
	f.Target = fmt.Sprintf("%s by %v and %+.2f", h.name, ahead, rate)
	l.trace.add("the clock of %s is wrong", f.Target)
	begin := l.sinceStart(time.Now())
	h.clock.set(ahead, rate, f)
	l.hold(100*time.Millisecond, 2*time.Second)
	h.correctClock()
	l.clocks.rightSince = time.Now()
	wrong := span{begin, l.sinceStart(time.Now()) + readingLifetime}
	l.mu.Lock()
	defer l.mu.Unlock()
	if ahead < 0 || rate < 0 {
		l.slowClocks = append(l.slowClocks, wrong)
	}
	if alone { // no other clock outvotes it, as if the other nodes were down
		l.absences = append(l.absences, wrong)
	}
}
