//go:build linux

package fault

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/onced/onced/tools/chaos/node"
)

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

// skew keeps the clock of a node wrong until the fault ends. offset gives the error for each time
// since the start. The evidence is the skew that the node itself reports. If another fault kills or
// pauses the node before it has reported any, skew continues with a node that runs.
func (f *injection) skew(ctx context.Context, offset func(since time.Duration) time.Duration) error {
	m := f.randomNode()
	f.affects(m)
	f.resetClockOnHeal(m)
	began := time.Now()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	seen := 0.0
	for n, since := 1, time.Duration(0); since < f.hold; n, since = n+1, time.Since(began) {
		if next := f.runningNode(m); seen == 0 && next != m {
			m = next
			f.affects(m)
			f.resetClockOnHeal(m)
		}
		if err := setClock(m, offset(since)); err != nil {
			return err
		}
		if n%10 == 0 {
			seen = max(seen, reportedSkew(ctx, m, offset(time.Since(began))))
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if seen > 0 {
		f.addEvidence("the clock of %s was off by %.3fs, by its own word", m.Name(), seen)
	}
	return nil
}

func (f *injection) resetClockOnHeal(m *Node) {
	f.onHeal(func(context.Context) error { return setClock(m, 0) })
}

// runningNode returns m if it runs, otherwise the first node that does.
func (f *injection) runningNode(m *Node) *Node {
	for _, candidate := range append([]*Node{m}, f.Nodes...) {
		if candidate.Up() && !candidate.Paused() {
			return candidate
		}
	}
	return m
}

// setClock sets the clock of a node, if it is up.
func setClock(m *Node, offset time.Duration) error {
	if err := m.SetClock(offset); !errors.Is(err, node.ErrNotUp) {
		return err
	}
	return nil
}

// reportedSkew returns the skew that a node reports, in seconds, or 0 if it differs from want by
// more than half of want.
func reportedSkew(ctx context.Context, m *Node, want time.Duration) float64 {
	ctx, cancel := context.WithTimeout(ctx, answerWithin/4)
	defer cancel()
	seen, err := m.Metric(ctx, "onced_clock_skew_seconds")
	if err != nil || math.Abs(seen-want.Seconds()) > math.Abs(want.Seconds())/2 {
		return 0
	}
	return math.Abs(seen)
}
