package loglimit

import (
	"sync"
	"time"
)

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
