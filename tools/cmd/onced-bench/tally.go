package main

import (
	"sync"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// longestLatency is the limit of the histogram. A longer latency is recorded as this one.
const longestLatency = time.Hour

// tally counts the operations of one measurement. Its window is the time after the warm-up. Successes
// that end before the window are ignored. Failures count at any time.
//
// All connections share one histogram, as one for each would not fit into the CPU's
// caches. The lock is held for about ten nanoseconds per operation.
type tally struct {
	from, to time.Time // the window

	mu           sync.Mutex
	latency      *hdrhistogram.Histogram // microseconds
	operations   int64                   // successes in the window
	failures     map[string]int64
	firstFailure error // but the first wrong response replaces any other failure
}

func newTally(from, to time.Time) *tally {
	return &tally{
		from:     from,
		to:       to,
		latency:  hdrhistogram.New(1, longestLatency.Microseconds(), 3),
		failures: make(map[string]int64),
	}
}

// add counts an operation. If it was in flight when the window closed, it counts for the
// latency but not for the throughput. So a stall at the end is visible.
func (t *tally) add(begun, ended time.Time, result outcome, detail error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if result != done {
		t.failures[string(result)]++
		if t.firstFailure == nil || (result == wrong && t.failures[string(wrong)] == 1) {
			t.firstFailure = detail
		}
		return
	}
	if ended.Before(t.from) {
		return
	}
	// This cannot fail: the value is within the histogram's range.
	_ = t.latency.RecordValue(min(ended.Sub(begun), longestLatency).Microseconds())
	if ended.Before(t.to) {
		t.operations++
	}
}

// addUnstarted counts n operations that were never started.
func (t *tally) addUnstarted(result outcome, n int64) {
	if n <= 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.failures[string(result)] += n
}

// perThousand returns the cost of 1,000 operations in seconds. It returns nil if the cost
// is unknown or there were no operations.
func perThousand(cost *time.Duration, operations int64) *float64 {
	if cost == nil || operations == 0 {
		return nil
	}
	v := cost.Seconds() * 1000 / float64(operations)
	return &v
}

// milliseconds returns a percentile of the latency.
func (t *tally) milliseconds(percent float64) float64 {
	return float64(t.latency.ValueAtQuantile(percent)) / 1000
}

// merge adds the latencies and successes of another measurement of the same kind.
func (t *tally) merge(other *tally) {
	t.latency.Merge(other.latency)
	t.operations += other.operations
}

// schedule says when the operations of an open loop are due. At a rate of 50 they are due
// every 20 ms, however long each takes.
type schedule struct {
	from, to time.Time
	rate     int64 // operations a second
}

// due returns when operation n is due. The first one is 0.
func (s schedule) due(n int64) time.Time {
	whole, part := n/s.rate, n%s.rate
	return s.from.Add(time.Duration(whole)*time.Second + time.Duration(part)*time.Second/time.Duration(s.rate))
}

// total returns the number of operations that are due before to.
func (s schedule) total() int64 {
	length := int64(s.to.Sub(s.from))
	second := int64(time.Second)
	n := length / second * s.rate // in the whole seconds
	// Add those of the last fraction of a second, rounded up. At a rate of 50, 30 ms have two
	// operations, due at 0 and 20 ms. So have 40 ms: one that is due exactly at the end does not count.
	part := length % second * s.rate
	n += (part + second - 1) / second
	return n
}
