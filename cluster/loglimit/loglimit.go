// Package loglimit keeps a failure that repeats from filling the log.
package loglimit

import (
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

// New returns a Limiter with the interval every.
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
		for old, last := range l.last {
			if now.Sub(last) >= l.every {
				delete(l.last, old)
			}
		}
		if len(l.last) >= maxEvents {
			return false
		}
	}
	l.last[event] = now
	return true
}
