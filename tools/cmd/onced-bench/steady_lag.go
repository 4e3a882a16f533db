package main

import (
	"context"
	"time"

	"github.com/onced/onced/tools/chaos/node"
)

// lagEvery is the interval between two samples, and so the most by which a lag is understated.
const lagEvery = 250 * time.Millisecond

// removalLag measures how long expired keys wait for their removal. All keys have the same TTL, so they
// go in the order in which they came. With a TTL of 10 s: if 50,000 keys had been created at second 7, and
// fewer are removed at second 19, the lag is at least 2 s.
type removalLag struct {
	node    *node.Node
	ttl     time.Duration
	pending []createdBy // the samples whose keys are not all removed, the oldest first
}

type createdBy struct {
	at   time.Time
	keys float64
}

// sample notes how many keys were created and removed so far, and returns the lag.
func (l *removalLag) sample(now time.Time, created, removed float64) time.Duration {
	for len(l.pending) > 0 && l.pending[0].keys <= removed {
		l.pending = l.pending[1:]
	}
	l.pending = append(l.pending, createdBy{now, created})
	return max(0, now.Sub(l.pending[0].at)-l.ttl)
}

// watch samples the node until stop is called, which returns the longest lag.
func (l *removalLag) watch(ctx context.Context) (stop func() (time.Duration, error)) {
	var longest time.Duration
	stopped, ended := make(chan struct{}), make(chan error, 1)
	go func() {
		defer close(ended)
		for tick := time.Tick(lagEvery); ; {
			metrics, err := l.node.Metrics(ctx)
			if err != nil {
				ended <- err
				return
			}
			created := metrics["onced_resources"] // a resource outlasts its key
			longest = max(longest, l.sample(time.Now(), created, created-metrics[`onced_records{state="completed"}`]))
			select {
			case <-stopped:
				return
			case <-tick:
			}
		}
	}()
	return func() (time.Duration, error) {
		close(stopped)
		err := <-ended
		return longest, err
	}
}
