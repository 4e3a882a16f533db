package main

import (
	"context"
	"fmt"
	"time"
)

// sweep is how far the node has come with the removal of expired keys.
type sweep struct {
	at      time.Time
	removed float64
	cpu     time.Duration // of the node
}

// expiry measures the removal of the oldest keys, which have all expired when the node starts. They are
// on the disk and in no cache, like keys that expire after a day. The node removes them as fast as it
// can, which is the worst case for requests.
//
// The first half shows the cost of a key, on a node without load. The second half shows the latency of
// claims meanwhile, which is compared with as many turns of claims afterwards.
func (r *largeRun) expiry(ctx context.Context) error {
	begin, err := r.sweepUntil(ctx, 0, nil)
	if err != nil {
		return err
	}
	half, err := r.sweepUntil(ctx, r.Expiring/2, func() error { return sleepUntil(ctx, time.Now().Add(5*probeEvery)) })
	if err != nil {
		return err
	}
	var during, after []claimTurn
	claim := func(turns *[]claimTurn) error {
		t, err := r.runClaims(ctx, r.node(), claimRate)
		*turns = append(*turns, claimTurn{tally: t})
		return err
	}
	if _, err := r.sweepUntil(ctx, r.Expiring, func() error { return claim(&during) }); err != nil {
		return err
	}
	removed := half.removed - begin.removed
	if removed == 0 || len(during) == 0 {
		r.printf("expiry: %s keys were removed too soon to be measured: raise --keys and --expiring", withCommas(float64(r.Expiring)))
		return nil
	}
	for range during {
		if err := claim(&after); err != nil {
			return err
		}
	}
	r.printf("expiry: %s keys a second, with %.0f µs of CPU time a key",
		withCommas(removed/half.at.Sub(begin.at).Seconds()), float64((half.cpu-begin.cpu).Microseconds())/removed)
	r.printf("  p99 of %s claims a second meanwhile: %s", withCommas(claimRate), describeTurns(during))
	r.printf("  and afterwards: %s", describeTurns(after))
	return nil
}

// sweepUntil repeats meanwhile until the node has removed that many keys.
func (r *largeRun) sweepUntil(ctx context.Context, keys uint64, meanwhile func() error) (sweep, error) {
	for limit := time.Now().Add(restTimeout); ; {
		m, err := r.node().Metrics(ctx)
		if err != nil {
			return sweep{}, err
		}
		now := sweep{at: time.Now(), removed: m["onced_expired_total"]}
		if now.cpu, err = treeTime(r.node().PID()); err != nil || now.removed >= float64(keys) {
			return now, err
		}
		if now.at.After(limit) {
			return now, fmt.Errorf("after %s, only %.0f of %d expired keys are removed", restTimeout, now.removed, r.Expiring)
		}
		if err := meanwhile(); err != nil {
			return now, err
		}
	}
}
