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
// as many keys as the first.
func (r *scaleRun) compareWithSmall(ctx context.Context, l *scaleLevel) (err error) {
	home := filepath.Join(filepath.Dir(r.cluster.nodes[0].dataDir()), "small")
	if err := os.Mkdir(home, 0o700); err != nil {
		return fmt.Errorf("make directory of a small cluster: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(home)) }()
	binary, keys := r.cluster.nodes[0].process.Path, r.Keys[0]
	if r.Than != "" {
		binary, keys = r.Than, l.Keys
	}
	c, err := startCluster(ctx, binary, home, "", nil, r.ServeArg)
	if err != nil {
		return fmt.Errorf("start the cluster beside it: %w", err)
	}
	defer func() { err = errors.Join(err, c.stop()) }()
	small := side{newDriver(r.AnswerBytes, r.Timeout), c.nodes}
	small.driver.bench.addrs = c.addrs()
	if _, err := small.driver.fill(ctx, keys, min(r.FillConnections, int(keys)), r.to.progress); err != nil {
		return err
	}
	both := &clusterPair{scaleRun: r, level: l, small: small, large: side{r.driver, r.cluster.nodes}}
	for _, of := range []struct {
		work func(*ledgerClient) operation
		into *sideBySide
	}{
		{replayingAny, &l.Replays}, {replayingNewest, &l.Newest},
		{creatingNew, &l.New}, // last, since it adds keys to the small cluster
	} {
		if *of.into, err = both.alternate(ctx, of.work); err != nil {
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
	*scaleRun
	level        *scaleLevel
	small, large side
}

// turn is the result of one measurement.
type turn struct {
	perSecond, p99 float64
	diskKiB        *float64 // see sideBySide
}

// alternate measures one kind of work on both clusters, alternating, in closed loops.
func (p *clusterPair) alternate(ctx context.Context, work func(*ledgerClient) operation) (s sideBySide, err error) {
	var rates, p99s, disk, rateTo, p99To []float64
	for range turnsPerCluster {
		small, err := p.measureTurn(ctx, p.small, work)
		if err != nil {
			return s, err
		}
		large, err := p.measureTurn(ctx, p.large, work)
		if err != nil {
			return s, err
		}
		rates, p99s = append(rates, large.perSecond), append(p99s, large.p99)
		// If there were no operations, a failure is reported elsewhere. Only avoid a
		// division by 0 here.
		rateTo, p99To = append(rateTo, large.perSecond/max(small.perSecond, 1)), append(p99To, large.p99/max(small.p99, 1e-6))
		if large.diskKiB != nil {
			disk = append(disk, *large.diskKiB)
		}
	}
	s = sideBySide{
		PerSecond: spreadOf(rates).Median, P99: spreadOf(p99s).Median,
		RateToSmall: spreadOf(rateTo).Median, P99ToSmall: spreadOf(p99To).Median,
	}
	if len(disk) == turnsPerCluster {
		median := spreadOf(disk).Median
		s.DiskKiB = &median
	}
	return s, ctx.Err()
}

// measureTurn measures one cluster once. It first waits until both have settled, so that the
// writes of one turn do not slow the next.
func (p *clusterPair) measureTurn(ctx context.Context, of side, work func(*ledgerClient) operation) (t turn, err error) {
	if err := p.awaitSettled(ctx, slices.Concat(p.large.nodes, p.small.nodes)); err != nil {
		return t, err
	}
	duration := p.Duration / turnsPerCluster
	before, errBefore := diskReadsOf(of.nodes)
	tally := of.driver.run(ctx, p.Warmup, duration, flow{connections: p.Connections, operation: work})[0]
	after, errAfter := diskReadsOf(of.nodes)
	p.level.addFailures(tally)
	t.perSecond, t.p99 = float64(tally.operations)/duration.Seconds(), tally.milliseconds(99)
	// The warm-up also reads from disk, but its operations are not counted: assume the
	// same rate.
	if done := t.perSecond * (p.Warmup + duration).Seconds(); done > 0 && errBefore == nil && errAfter == nil {
		each := float64(after-before) / (1 << 10) / done
		t.diskKiB = &each
	}
	return t, nil
}
