// This file is the part of `onced-bench scale` that measures a full cluster beside a small one.
// compareWithSmall says why.

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
)

// turnsPerCluster is how often each kind of work is measured on each of the two clusters.
const turnsPerCluster = 5

// sideBySide is the result for one kind of work: medians of all turns. The ratios compare
// each turn with the turn of the small cluster just before. If that did 10,000 replays a
// second, and the full cluster then 9,000, RateToSmall is 0.9.
type sideBySide struct {
	PerSecond   float64 `json:"per_second"`
	P99         float64 `json:"p99_ms"`
	RateToSmall float64 `json:"rate_to_small"`
	P99ToSmall  float64 `json:"p99_to_small"`
	// DiskKiB is about what all nodes together read from disk for one operation,
	// including compactions. nil means unknown.
	DiskKiB *float64 `json:"disk_read_kib"`
}

// compareWithSmall measures work whose cost should not depend on how many keys are stored.
//
// The benchmark fills one cluster step by step, by default to 10,000, 1 and 10 million keys. Each
// step is a level. Simply comparing the levels would be wrong, because meanwhile the speed of the
// machine may change. So each level gets a second, small cluster with as few keys as the first
// level. Both are measured in turns of some seconds: small, full, small, full.
//
// With --than it compares two builds instead: the second cluster runs the other build, and stores
// as many keys as the full one. The code still calls it small.
func (r *scaleRun) compareWithSmall(ctx context.Context, level *scaleLevel) (err error) {
	dir := filepath.Join(filepath.Dir(r.cluster.nodes[0].dataDir()), "small")
	if err := os.Mkdir(dir, 0o700); err != nil {
		return fmt.Errorf("make directory of a small cluster: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	binary, keys := r.cluster.nodes[0].process.Path, r.Keys[0] // the same build, with the keys of the first level
	if r.Than != "" {
		binary, keys = r.Than, level.Keys
	}
	second, err := startCluster(ctx, binary, dir, "", nil, r.ServeArg) // without a gateway, and without TLS
	if err != nil {
		return fmt.Errorf("start the cluster beside it: %w", err)
	}
	defer func() { err = errors.Join(err, second.stop()) }()
	small := side{newDriver(r.AnswerBytes, r.Timeout), second.nodes}
	small.driver.bench.addrs = second.addrs()
	if _, err := small.driver.fill(ctx, keys, min(r.FillConnections, int(keys)), r.to.progress); err != nil {
		return err
	}
	both := &clusterPair{scaleRun: r, level: level, small: small, full: side{r.driver, r.cluster.nodes}}
	for _, kind := range []struct {
		work func(*ledgerClient) operation
		into *sideBySide
	}{
		{replayingAny, &level.Replays}, {replayingNewest, &level.Newest},
		{creatingNew, &level.New}, // last, since it adds keys to the small cluster
	} {
		if *kind.into, err = both.alternate(ctx, kind.work); err != nil {
			return err
		}
	}
	return nil
}

// side is one of the two clusters, with its driver.
type side struct {
	driver *driver
	nodes  []*localNode
}

// clusterPair measures both clusters in turn at one level.
type clusterPair struct {
	*scaleRun   // also has the flags of the command, such as Duration, Warmup and Connections
	level       *scaleLevel
	small, full side
}

// turn is the result of one measurement.
type turn struct {
	perSecond, p99 float64
	diskKiB        *float64 // see sideBySide
}

// alternate measures one kind of work on both clusters, alternating, each as fast as it can.
func (p *clusterPair) alternate(ctx context.Context, work func(*ledgerClient) operation) (s sideBySide, err error) {
	var rates, p99s, disk, rateRatios, p99Ratios []float64
	for range turnsPerCluster {
		small, err := p.measureTurn(ctx, p.small, work)
		if err != nil {
			return s, err
		}
		full, err := p.measureTurn(ctx, p.full, work)
		if err != nil {
			return s, err
		}
		rates, p99s = append(rates, full.perSecond), append(p99s, full.p99)
		// If there were no operations, a failure is reported elsewhere. Only avoid a
		// division by 0 here.
		rateRatios, p99Ratios = append(rateRatios, full.perSecond/max(small.perSecond, 1)), append(p99Ratios, full.p99/max(small.p99, 1e-6))
		if full.diskKiB != nil {
			disk = append(disk, *full.diskKiB)
		}
	}
	s = sideBySide{
		PerSecond: spreadOf(rates).Median, P99: spreadOf(p99s).Median,
		RateToSmall: spreadOf(rateRatios).Median, P99ToSmall: spreadOf(p99Ratios).Median,
	}
	if len(disk) == turnsPerCluster {
		median := spreadOf(disk).Median
		s.DiskKiB = &median
	}
	return s, ctx.Err()
}

// measureTurn measures one cluster once. It first waits until the stores of both have stopped
// compacting, so that the writes of one turn do not slow the next. work chooses what each connection
// does (scale_drive.go).
func (p *clusterPair) measureTurn(ctx context.Context, cluster side, work func(*ledgerClient) operation) (t turn, err error) {
	if err := p.awaitSettled(ctx, slices.Concat(p.full.nodes, p.small.nodes)); err != nil {
		return t, err
	}
	duration := p.Duration / turnsPerCluster
	before, errBefore := diskReadsOf(cluster.nodes)
	tally := cluster.driver.run(ctx, p.Warmup, duration, flow{connections: p.Connections, operation: work})[0]
	after, errAfter := diskReadsOf(cluster.nodes)
	p.level.addFailures(tally)
	t.perSecond, t.p99 = float64(tally.operations)/duration.Seconds(), tally.milliseconds(99)
	// The warm-up also reads from disk, but its operations are not counted: assume the
	// same rate.
	if operations := t.perSecond * (p.Warmup + duration).Seconds(); operations > 0 && errBefore == nil && errAfter == nil {
		each := float64(after-before) / (1 << 10) / operations
		t.diskKiB = &each
	}
	return t, nil
}
