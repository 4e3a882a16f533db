// This file measures the steady state: creates while keys expire as fast as they arrive, as they do in
// every cluster that is older than its TTL.

package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"time"
)

const (
	// steadyTolerance is how far removals may differ from arrivals in a steady state: at 5,000 new
	// keys per second, 4,500 to 5,500 must be removed.
	steadyTolerance = 0.1
	// steadyWithin bounds the wait for the steady state.
	steadyWithin = 3 * time.Minute
)

// period is a cell, and the expired keys that the cluster removed meanwhile.
type period struct {
	cell
	RemovedPerSecond float64 `json:"removed_per_second"`
	Lag              float64 `json:"lag_seconds"` // the longest that an expired key waited for its removal
}

func (p period) steady() bool { return math.Abs(p.RemovedPerSecond/p.PerSecond-1) <= steadyTolerance }

// meanOf sums up periods of equal length. Rates, percentiles and CPU times are the means of theirs.
func meanOf(all []period) period {
	n := float64(len(all))
	measured := func(value func(period) *float64) *float64 {
		var mean float64
		for _, p := range all {
			if value(p) == nil {
				return nil
			}
			mean += *value(p) / n
		}
		return &mean
	}
	sum := period{
		Work: all[0].Work, Connections: all[0].Connections, Rate: all[0].Rate, Failures: all[0].Failures,
		ClientCPU: measured(func(p period) *float64 { return p.ClientCPU }),
		ServerCPU: measured(func(p period) *float64 { return p.ServerCPU }),
		OtherBusy: measured(func(p period) *float64 { return p.OtherBusy })}
	for _, p := range all {
		sum.Seconds += p.Seconds
		sum.Operations += p.Operations
		sum.PerSecond += p.PerSecond / n
		sum.RemovedPerSecond += p.RemovedPerSecond / n
		sum.Mean += p.Mean / n
		sum.P50 += p.P50 / n
		sum.P99 += p.P99 / n
		sum.P999 += p.P999 / n
		sum.Max, sum.Lag = max(sum.Max, p.Max), max(sum.Lag, p.Lag)
	}
	return sum
}

// steadyRow compares two fresh clusters after the same time under the same load.
type steadyRow struct {
	With    period  `json:"with_expiry"`
	Without period  `json:"without_expiry"`
	Ratio   float64 `json:"ratio"` // of their creates per second

	last period // with expiry
}

func (l *localCommand) checkExpiry() error {
	var b bounds
	l.checkTTL(&b, l.Expiry)
	if !slices.Equal(l.Work, []string{workNew}) {
		b.refuse("--expiry measures only creates, not --work %s: pass --work new", strings.Join(l.Work, ","))
	}
	if l.TLS {
		b.refuse("--expiry reads the nodes' metrics without TLS: remove --tls")
	}
	return b.err()
}

// runSteady prints a row for each number of connections. A row that shows no steady state is an error.
func (l *localCommand) runSteady(ctx context.Context, to streams) error {
	if err := l.checkExpiry(); err != nil {
		return err
	}
	var unsteady []error
	for i, connections := range l.Connections {
		row, err := l.measureSteady(ctx, to, connections, l.settled)
		if err == nil {
			err = l.printSteady(to, row, i == 0)
		}
		if err != nil {
			return err
		}
		if !row.last.steady() {
			unsteady = append(unsteady, fmt.Errorf("no steady state at %d connections within %v: %.0f keys arrived per second, and %.0f were removed: use fewer --connections",
				connections, steadyWithin, row.last.PerSecond, row.last.RemovedPerSecond))
		}
	}
	return errors.Join(unsteady...)
}

// settled reports whether the last two periods are steady, since one may be so by chance, or whether
// the wait for that is over.
func (l *localCommand) settled(all []period) bool {
	n := len(all)
	return n >= 2 && (all[n-2].steady() && all[n-1].steady() || time.Duration(n)*l.Duration >= steadyWithin)
}

// measureSteady loads a cluster with expiry until its periods are enough, and then a cluster without
// expiry for as many periods. The row has the mean of each one's periods.
func (l *localCommand) measureSteady(ctx context.Context, to streams, connections int, enough func([]period) bool) (steadyRow, error) {
	with, err := l.createUntil(ctx, to, l.Expiry, connections, enough)
	if err != nil {
		return steadyRow{}, err
	}
	without, err := l.createUntil(ctx, to, 24*time.Hour, connections, func(all []period) bool { return len(all) == len(with) })
	if err != nil {
		return steadyRow{}, err
	}
	row := steadyRow{With: meanOf(with), Without: meanOf(without), last: with[len(with)-1]}
	row.Ratio = row.With.PerSecond / row.Without.PerSecond
	return row, nil
}

// createUntil starts a cluster with a TTL, and warms it up for --expiry plus --warmup. Then it measures one
// period of --duration after the other, until they are enough.
func (l *localCommand) createUntil(ctx context.Context, to streams, ttl time.Duration, connections int, enough func([]period) bool) (all []period, err error) {
	options := l.clusterOptions
	options.ServeArg = l.flagsWithTTL(ttl)
	err = options.withCluster(ctx, to, func(c *localCluster) error {
		b := newBench(l.loadOptions, c.addrs(), c.pids())
		b.dir = cmp.Or(l.Dir, os.TempDir())
		lag := &removalLag{node: c.nodes[0], ttl: ttl}
		b.options.Warmup, b.options.Duration = 0, l.Expiry+l.Warmup
		if _, err := b.runPeriod(ctx, c, lag, 1, connections); err != nil {
			return err
		}
		b.options.Duration = l.Duration
		for number := 2; !enough(all); number++ {
			p, err := b.runPeriod(ctx, c, lag, number, connections)
			if err != nil {
				return err
			}
			fmt.Fprintf(to.progress, "TTL %v, %d connections: %.0f keys created and %.0f removed per second, up to %.1f s late\n", ttl, connections, p.PerSecond, p.RemovedPerSecond, p.Lag)
			all = append(all, p)
		}
		return nil
	})
	return all, err
}

// runPeriod runs one cell of creates. A request that fails is an error.
func (b *bench) runPeriod(ctx context.Context, c *localCluster, lag *removalLag, cellNumber, connections int) (period, error) {
	before, err := c.removedKeys(ctx)
	if err != nil {
		return period{}, err
	}
	began := time.Now()
	stopWatching := lag.watch(ctx)
	result, err := b.runCell(ctx, cellNumber, workNew, connections)
	longest, watchErr := stopWatching()
	if err := errors.Join(err, watchErr); err != nil {
		return period{}, err
	}
	if len(result.Failures) > 0 {
		return period{}, fmt.Errorf("operations failed: %s\n%s", formatFailures(result.Failures), result.FirstFailure)
	}
	after, err := c.removedKeys(ctx)
	return period{cell: result, RemovedPerSecond: (after - before) / time.Since(began).Seconds(), Lag: longest.Seconds()}, err
}

// removedKeys returns how many expired keys the cluster has removed. A node counts those of its own
// terms as the leader.
func (c *localCluster) removedKeys(ctx context.Context) (sum float64, err error) {
	for _, n := range c.nodes {
		metrics, err := n.Metrics(ctx)
		if err != nil {
			return 0, err
		}
		sum += metrics["onced_expired_total"]
	}
	return sum, nil
}

func (l *localCommand) printSteady(to streams, r steadyRow, withHeading bool) error {
	if l.JSON {
		return json.NewEncoder(to.out).Encode(r)
	}
	if withHeading {
		fmt.Fprintln(to.out, "connections  creates/s  removed/s  p99 ms  without expiry: creates/s  p99 ms  ratio  longest lag s")
	}
	_, err := fmt.Fprintf(to.out, "%11d %10.0f %10.0f %7.1f %26.0f %7.1f %6.2f %14.1f\n",
		r.With.Connections, r.With.PerSecond, r.With.RemovedPerSecond, r.With.P99, r.Without.PerSecond, r.Without.P99, r.Ratio, r.With.Lag)
	return err
}
