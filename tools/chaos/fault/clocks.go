package fault

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/onced/onced/tools/chaos/node"
)

// This file has the faults of clocks. They change the wall clock of one node, not its timers.

// clockStep shifts the clock of one node by up to 25 hours, ahead or back.
func clockStep(ctx context.Context, f *injection) error {
	offset := time.Minute + time.Duration(f.chance.Int64N(int64(25*time.Hour)))
	if f.chance.IntN(2) == 0 {
		offset = -offset
	}
	return f.skew(ctx, func(time.Duration) time.Duration { return offset })
}

// clockDrift makes the clock of one node run at 1.4 to 1.9 times the normal speed, or at
// 0.1 to 0.6 times.
func clockDrift(ctx context.Context, f *injection) error {
	rate := 0.4 + 0.5*f.chance.Float64()
	if f.chance.IntN(2) == 0 {
		rate = -rate
	}
	return f.skew(ctx, func(since time.Duration) time.Duration { return time.Duration(rate * float64(since)) })
}

// skew keeps the clock of a random node wrong for f.hold. Every 10 ms it sets the clock's error to
// offset(time since the start).
//
// Every 100 ms it asks the node for its skew, as evidence that the fault had an effect. If another
// fault kills or pauses the node before it has reported any, there is no evidence. skew must not go on
// with another node: the leader still counts the first one's clock, and two wrong clocks of three
// are a majority, with which onced promises nothing about expiry.
func (f *injection) skew(ctx context.Context, offset func(since time.Duration) time.Duration) error {
	victim := f.runningNode(f.randomNode())
	f.affects(victim)
	f.onHeal(func(context.Context) error { return setClock(victim, 0) })
	began := time.Now()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	reported := 0.0 // the greatest skew, in seconds
	for ticks, since := 1, time.Duration(0); since < f.hold; ticks, since = ticks+1, time.Since(began) {
		if err := setClock(victim, offset(since)); err != nil {
			return err
		}
		if ticks%10 == 0 {
			reported = max(reported, reportedSkew(ctx, victim, offset(time.Since(began))))
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if reported > 0 {
		f.addEvidence("the clock of %s was off by %.3fs, by its own word", victim.Name(), reported)
	}
	return nil
}

// runningNode returns n if it runs, otherwise the first node that does.
func (f *injection) runningNode(n *Node) *Node {
	for _, candidate := range append([]*Node{n}, f.Nodes...) {
		if candidate.Up() && !candidate.Paused() {
			return candidate
		}
	}
	return n
}

// setClock sets the clock of a node, if it is up.
func setClock(n *Node, offset time.Duration) error {
	if err := n.SetClock(offset); !errors.Is(err, node.ErrNotUp) {
		return err
	}
	return nil
}

// reportedSkew returns the skew that a node reports, in seconds, or 0 if it differs from want by
// more than half of want.
func reportedSkew(ctx context.Context, n *Node, want time.Duration) float64 {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout/4)
	defer cancel()
	seen, err := n.Metric(ctx, "onced_clock_skew_seconds")
	if err != nil || math.Abs(seen-want.Seconds()) > math.Abs(want.Seconds())/2 {
		return 0
	}
	return math.Abs(seen)
}
