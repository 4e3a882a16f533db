// This file measures the steady state: creates while keys expire as fast as they arrive, as they do in
// every cluster that is older than its TTL.

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

const (
	// steadyTolerance is how far removals may differ from arrivals in a steady state: at 5,000 new
	// keys per second, 4,500 to 5,500 must be removed.
	steadyTolerance = 0.1
	// steadyWithin bounds the wait for the steady state. The leader removes keys faster as its backlog
	// ages, and reaches full speed when that is a minute old (cluster/sweep.go).
	steadyWithin = 3 * time.Minute
)

// period is a cell, and the expired keys that the cluster removed meanwhile.
type period struct {
	cell
	RemovedPerSecond float64 `json:"removed_per_second"`
}

func (p period) steady() bool { return math.Abs(p.RemovedPerSecond/p.PerSecond-1) <= steadyTolerance }

// steadyRow compares two fresh clusters after the same time under the same load.
type steadyRow struct {
	With    period  `json:"with_expiry"`
	Without period  `json:"without_expiry"`
	Ratio   float64 `json:"ratio"` // of their creates per second
}

func (l *localCommand) checkExpiry() error {
	var b bounds
	b.durationWithin("--expiry", l.Expiry, time.Second, maxDuration)
	if !slices.Equal(l.Work, []string{workNew}) {
		b.refuse("--expiry measures only creates, not --work %s: pass --work new", strings.Join(l.Work, ","))
	}
	if l.TLS {
		b.refuse("--expiry reads the nodes' metrics without TLS: remove --tls")
	}
	for _, arg := range l.ServeArg {
		if name, _, _ := strings.Cut(arg, "="); name == "--ttl" || name == "--gateway-ttl" {
			b.refuse("--expiry sets the nodes' TTL: remove --serve-arg=%s", arg)
		}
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
		if !row.With.steady() {
			unsteady = append(unsteady, fmt.Errorf("no steady state at %d connections within %v: %.0f keys arrived per second, and %.0f were removed: use fewer --connections",
				connections, steadyWithin, row.With.PerSecond, row.With.RemovedPerSecond))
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
// expiry for as many periods. The row has the last period of each.
func (l *localCommand) measureSteady(ctx context.Context, to streams, connections int, enough func([]period) bool) (steadyRow, error) {
	with, err := l.createUntil(ctx, to, l.Expiry, connections, enough)
	if err != nil {
		return steadyRow{}, err
	}
	without, err := l.createUntil(ctx, to, 24*time.Hour, connections, func(all []period) bool { return len(all) == len(with) })
	if err != nil {
		return steadyRow{}, err
	}
	last := len(with) - 1
	return steadyRow{With: with[last], Without: without[last], Ratio: with[last].PerSecond / without[last].PerSecond}, nil
}

// createUntil starts a cluster with a TTL, and warms it up for --expiry plus --warmup. Then it measures one
// period of --duration after the other, until they are enough.
func (l *localCommand) createUntil(ctx context.Context, to streams, ttl time.Duration, connections int, enough func([]period) bool) (all []period, err error) {
	options := l.clusterOptions
	options.ServeArg = append(slices.Clip(l.ServeArg), "--ttl", ttl.String())
	err = options.withCluster(ctx, to, "", func(c *localCluster) error {
		b := newBench(l.loadOptions, c.addrs(), c.pids())
		b.options.Warmup, b.options.Duration = 0, l.Expiry+l.Warmup
		if _, err := b.runPeriod(ctx, c, 1, connections); err != nil {
			return err
		}
		b.options.Duration = l.Duration
		for number := 2; !enough(all); number++ {
			p, err := b.runPeriod(ctx, c, number, connections)
			if err != nil {
				return err
			}
			fmt.Fprintf(to.progress, "TTL %v, %d connections: %.0f keys created and %.0f removed per second\n", ttl, connections, p.PerSecond, p.RemovedPerSecond)
			all = append(all, p)
		}
		return nil
	})
	return all, err
}

// runPeriod runs one cell of creates. A request that fails is an error.
func (b *bench) runPeriod(ctx context.Context, c *localCluster, cellNumber, connections int) (period, error) {
	before, err := c.removedKeys(ctx)
	if err != nil {
		return period{}, err
	}
	began := time.Now()
	result, err := b.runCell(ctx, cellNumber, workNew, connections)
	if err != nil {
		return period{}, err
	}
	if len(result.Failures) > 0 {
		return period{}, fmt.Errorf("operations failed: %s\n%s", formatFailures(result.Failures), result.FirstFailure)
	}
	after, err := c.removedKeys(ctx)
	return period{cell: result, RemovedPerSecond: (after - before) / time.Since(began).Seconds()}, err
}

// removedKeys returns how many expired keys the cluster has removed. A node counts those of its own
// terms as the leader.
func (c *localCluster) removedKeys(ctx context.Context) (sum float64, err error) {
	for _, n := range c.nodes {
		metrics, err := n.metrics(ctx)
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
		fmt.Fprintln(to.out, "connections  creates/s  removed/s  p99 ms  without expiry: creates/s  p99 ms  ratio")
	}
	_, err := fmt.Fprintf(to.out, "%11d %10.0f %10.0f %7.1f %26.0f %7.1f %6.2f\n",
		r.With.Connections, r.With.PerSecond, r.With.RemovedPerSecond, r.With.P99, r.Without.PerSecond, r.Without.P99, r.Ratio)
	return err
}
