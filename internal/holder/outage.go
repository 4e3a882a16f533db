package holder

import (
	"sync/atomic"
	"time"
)

// Outage is an exponential backoff for a server that gave no response. During a pause, callers skip
// the server or ask it last. If it fails again after a pause, the next one is twice as long, up to
// a limit: 2 s, 4 s, 8 s, 16 s, 16 s. A response ends the outage.
type Outage struct {
	Until atomic.Int64 // the end of the pause, in Unix nanoseconds; 0 after a response
	pause atomic.Int64 // the length of the last pause, in nanoseconds; 0 after a response
}

// Fail begins a pause. It changes nothing during a pause, as the request that failed may have been
// sent before it.
func (o *Outage) Fail(now time.Time, shortest, longest time.Duration) {
	until := o.Until.Load()
	pause := min(max(2*o.pause.Load(), int64(shortest)), int64(longest))
	if until <= now.UnixNano() && o.Until.CompareAndSwap(until, now.UnixNano()+pause) {
		o.pause.Store(pause)
	}
}

// Reset begins a pause of this length, whatever came before.
func (o *Outage) Reset(now time.Time, pause time.Duration) {
	o.pause.Store(int64(pause))
	o.Until.Store(now.Add(pause).UnixNano())
}

// End ends the outage. Call it after a response.
func (o *Outage) End() {
	o.pause.Store(0)
	o.Until.Store(0)
}
