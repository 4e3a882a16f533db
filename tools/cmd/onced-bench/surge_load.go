// This file has the callers of `onced-bench surge`. Unlike the workers of a cell (cell.go), they do not
// wait for each other, and they retry. So a cluster that falls behind gets more load, not less.

package main

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

const (
	tryTimeout      = 5 * time.Second
	leastPause      = 500 * time.Millisecond // between two tries
	pauseJitter     = time.Second            // the most that is added to a pause
	callerPatience  = 30 * time.Second       // after its arrival, a caller begins tries for this long
	normalLoad      = 0.4                    // before and after the surge, as a part of the capacity
	capacityCallers = 256
	fewestCallers   = 16 // that measure the capacity for batches
	maxPhase        = 10 * time.Minute
)

// surgePlan describes the load.
type surgePlan struct {
	Load       float64       `default:"2" help:"Arrivals during the surge, as a multiple of the capacity."`
	Warmup     time.Duration `default:"5s" help:"Length of each step before the surge: warming up, measuring the capacity, and normal load."`
	Duration   time.Duration `default:"20s" help:"Length of the surge."`
	After      time.Duration `default:"45s" help:"Length of the normal load after it."`
	Callers    int           `default:"15000" help:"Callers that may wait at once. Further arrivals are never served."`
	ValueBytes byteRange     `default:"300-500" help:"Size of a value, uniform in this range."`
	Batch      int           `placeholder:"KEYS" help:"Each caller sends this many keys as one batch, and resends it until all are stored. Needs --systems onced."`
}

// createAt tries once to create the key with this number at a node. An earlier try may have stored it already.
type createAt func(ctx context.Context, node int, number uint64) (stored bool, retryAfter time.Duration)

// createWithRetries is one caller. It reports whether its key was stored before it gave up.
func createWithRetries(ctx context.Context, create createAt, number uint64) bool {
	giveUpAt := time.Now().Add(callerPatience)
	for node := int(number % clusterSize); ; node = (node + 1) % clusterSize {
		stored, retryAfter := create(ctx, node, number)
		if stored {
			return true
		}
		next := time.Now().Add(max(retryAfter, leastPause) + rand.N(pauseJitter))
		if next.After(giveUpAt) || sleepUntil(ctx, next) != nil {
			return false
		}
	}
}

// measureCapacity returns the creates per second of callers that each wait for one create before they send the next.
func (p *surgePlan) measureCapacity(ctx context.Context, create createAt) float64 {
	from := time.Now().Add(p.Warmup)
	var stored atomic.Int64
	var callers sync.WaitGroup
	for i := range max(capacityCallers/max(1, p.Batch), fewestCallers) {
		callers.Go(func() {
			for number, last := firstKeyNumber(1, i)+uint64(i), false; !last && ctx.Err() == nil; number++ {
				ok := createWithRetries(ctx, create, number)
				if ok && time.Now().After(from) {
					stored.Add(1)
				}
				last = time.Since(from) >= p.Warmup
			}
		})
	}
	callers.Wait()
	return float64(stored.Load()) / time.Since(from).Seconds()
}

// arrival is what became of one caller. Its times count from the beginning of the load.
type arrival struct {
	due      time.Duration
	late     time.Duration // by how much this program began it too late
	served   bool
	servedAt time.Duration
}

// schedule returns the arrivals of the three phases, at random times (a Poisson process).
func (p *surgePlan) schedule(capacity float64) (all []arrival) {
	add := func(from, length time.Duration, load float64) {
		gap := func() time.Duration {
			return time.Duration(rand.ExpFloat64() / (load * capacity) * float64(time.Second))
		}
		for at := gap(); at < length; at += gap() {
			all = append(all, arrival{due: from + at})
		}
	}
	add(0, p.Warmup, normalLoad)
	add(p.Warmup, p.Duration, p.Load)
	add(p.Warmup+p.Duration, p.After, normalLoad)
	return all
}

// sendLoad begins each caller when it is due. It interrupts those that still wait at the end.
func (p *surgePlan) sendLoad(ctx context.Context, create createAt, capacity float64) []arrival {
	all := p.schedule(capacity)
	begin := time.Now()
	ctx, cancel := context.WithTimeout(ctx, p.Warmup+p.Duration+p.After+promptLimit)
	defer cancel()
	var waiting atomic.Int64
	var callers sync.WaitGroup
	for number := range all {
		a := &all[number]
		err := sleepUntil(ctx, begin.Add(a.due))
		if a.late = time.Since(begin) - a.due; err != nil || waiting.Load() >= int64(p.Callers) {
			continue
		}
		waiting.Add(1)
		callers.Go(func() {
			defer waiting.Add(-1)
			a.served = createWithRetries(ctx, create, uint64(number))
			a.servedAt = time.Since(begin)
		})
	}
	callers.Wait()
	return all
}
