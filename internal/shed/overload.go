package shed

import (
	"math/rand/v2"
	"time"

	"github.com/onced/onced/internal/protocol"
)

// These are waits on the clock of a line.
const (
	// A line that keeps growing is an overload once a new request has longWait ahead of it, or more (window.limit). At the CPU,
	// shortWait is enough: there each waiting caller needs a connection of its own, whose cost makes the line grow faster.
	shortWait, longWait = time.Second, 5 * time.Second
	// overloadWait is the longest wait during an overload.
	overloadWait = 250 * time.Millisecond
)

// These are real times.
const (
	// calmAfter ends an overload in which nothing was refused for so long.
	calmAfter = 5 * time.Second
	// maxOverload ends every overload.
	maxOverload = 30 * time.Second
	// probation is the time after an overload in which the refused callers return.
	probation = time.Minute
)

// overload decides whether a node is overloaded. A long wait alone does not show that. At 1,000 keys a second:
//
//	a burst of 5,000 keys       the last one waits 5 s, but the line shrinks          all are served
//	3,000 workers in a loop     each key waits 3 s, and the line keeps its length     all are served
//	2,000 new keys a second     the line grows without end                            an overload
//
// Once an overload has begun, it hides the difference: the 3,000 workers are refused too, and are refused again
// whenever they return. So each overload ends after 30 s. During the probation that follows, even the line at the CPU
// may grow to 5 s, so that each worker finds a place. If a line grows beyond its limit, the next overload begins.
type overload struct {
	beganAt   time.Time // when the latest one began
	refusedAt time.Time // of its latest refusal
	paidAt    time.Time // when the node could have stored all the keys that it has refused
}

func (o *overload) endsAt() time.Time {
	calm, latest := o.refusedAt.Add(calmAfter), o.beganAt.Add(maxOverload)
	if calm.Before(latest) {
		return calm
	}
	return latest
}

func (o *overload) lasts(now time.Time) bool { return now.Before(o.endsAt()) }

// judge begins an overload if d shows one. The expected wait is an estimate, so it counts once a quarter of it has passed.
func (o *overload) judge(now time.Time, d delay, limit time.Duration) {
	if now.Before(o.endsAt().Add(probation)) {
		limit = max(limit, longWait)
	}
	if d.growing && d.expected > limit && d.waited > limit/4 && !o.lasts(now) {
		o.beganAt, o.refusedAt = now, now
	}
}

// refuses reports whether a key that has waited since joinedAt is refused.
func (o *overload) refuses(now, joinedAt time.Time) bool {
	return now.Sub(joinedAt) > overloadWait && o.lasts(now)
}

// The pause of a refused caller is at least minPause, and at most maxPause.
const minPause, maxPause = protocol.MinOverloadPause, protocol.MaxOverloadPause

// refuse notes the refusal of some keys at a node that stores rate keys a second, and returns the caller's pause.
//
// A refusal costs a node about half as much CPU as a create, so callers that all returned after 1 s would leave none for
// creates. The pause is therefore about the time that the node needs for the keys that it has refused before. If those
// are 6,000 at 1,000 a second, it is a random time from 5 to 16 s.
func (o *overload) refuse(now time.Time, keys int, rate float64) time.Duration {
	if o.lasts(now) {
		o.refusedAt = now
	}
	owed := min(max(o.paidAt.Sub(now), 0)+time.Duration(float64(keys)*float64(time.Second)/max(rate, 1)), maxPause/2-minPause)
	o.paidAt = now.Add(owed)
	least, most := minPause+owed/2, 2*(minPause+owed)
	return (least + rand.N(most-least)).Round(time.Second)
}
