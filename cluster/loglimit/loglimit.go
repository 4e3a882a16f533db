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
