// Package loglimit keeps a failure that repeats from filling the log.
package loglimit

import (
	"maps"
	"sync"
	"time"
)

// maxEvents is how many events are remembered at most. Their names may contain what strangers
// send, such as node ids.
const maxEvents = 1024

// Limiter allows each event once in an interval.
type Limiter struct {
	every time.Duration

	mu   sync.Mutex
	last map[string]time.Time
}

func New(every time.Duration) *Limiter {
	return &Limiter{every: every, last: map[string]time.Time{}}
}

// Allow reports whether event may be logged now, and counts it as logged. It allows no new event
// while maxEvents others are within their interval.
func (l *Limiter) Allow(event string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if last, ok := l.last[event]; ok && now.Sub(last) < l.every {
		return false
	}
	if len(l.last) >= maxEvents {
		maps.DeleteFunc(l.last, func(_ string, last time.Time) bool { return now.Sub(last) >= l.every })
		if len(l.last) >= maxEvents {
			return false
		}
	}
	l.last[event] = now
	return true
}

// Throttle limits how often one kind of message is logged: Most times a second, or once if Most is 0.
type Throttle struct {
	Most int

	mu         sync.Mutex
	windowEnd  time.Time
	passed     int // in the second before windowEnd
	suppressed int
}

// Allow reports whether an event may pass now, and how many were suppressed since the last one
// that passed.
func (t *Throttle) Allow(now time.Time) (suppressed int, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !now.Before(t.windowEnd) {
		t.windowEnd, t.passed = now.Add(time.Second), 0
	}
	if t.passed >= max(t.Most, 1) {
		t.suppressed++
		return 0, false
	}
	t.passed++
	suppressed, t.suppressed = t.suppressed, 0
	return suppressed, true
}
