package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"
	"time"
)

// scaleCommand compares the cost of operations with few stored keys and with many. It fills one
// cluster in steps, called levels: by default to 10,000, 1 million and 10 million keys. At each
// level it runs the same measurements, which measureLevel lists.
type scaleCommand struct {
	clusterOptions
	Keys            []uint64      `default:"10000,1000000,10000000" help:"Numbers of stored keys to measure with, in rising order. Each is a level."`
	Connections     int           `default:"64" help:"Connections during a measurement."`
	FillConnections int           `default:"256" help:"Connections that fill the cluster."`
	Duration        time.Duration `default:"20s" help:"How long each kind of work is measured, in all its turns together. For expiry, see --expiry-turns."`
	Warmup          time.Duration `default:"2s" help:"Time under load before a measurement. Expiry has its own."`
	Timeout         time.Duration `default:"30s" help:"How long one operation may take."`
	AnswerBytes     int           `default:"300" help:"Size of a stored response."`
	ExpiryRate      int64         `default:"1000" help:"New keys a second while expiry is measured. As many expire. Keep it well below what the cluster can do, or you measure its queues."`
	ExpiryTurns     int           `default:"21" help:"How often expiry is measured. A turn has 4 s of warm-up and a quarter of --duration, once with keys that expire and once without."`
	Than            string        `type:"existingfile" placeholder:"FILE" help:"Only compare with this build of onced. Its cluster stores as many keys, and the measurements alternate."`
	Plot            string        `default:"scale.png" help:"PNG of the results; empty for none." placeholder:"FILE"`
	JSON            bool          `name:"json" help:"Print one JSON object a level instead of the table."`
}

const (
	maxLevel      = 100_000_000
	expiryShare   = 4               // the measured time of one turn of expiry is 1/4 of --duration
	shortTTL      = 2 * time.Second // retention of keys that expire during the measurement
	expiryWarmup  = 2 * shortTTL    // warm-up, after which as many keys expire as are created
	settledFor    = 3 * time.Second // nodes count as settled after this long without a compaction
	settleTimeout = 10 * time.Minute
	sweepTimeout  = 2 * time.Minute // for the deletion of expired keys
)

func (s *scaleCommand) check() error {
	var b bounds
	b.within("number of levels of --keys", int64(len(s.Keys)), 1, 16)
	if !slices.IsSorted(s.Keys) || len(slices.Compact(slices.Clone(s.Keys))) != len(s.Keys) {
		b.refuse("--keys %v does not rise", s.Keys)
	}
	for _, level := range s.Keys {
		if level < 1 || level > maxLevel {
			b.refuse("--keys %d is not within 1 and %d", level, uint64(maxLevel))
		}
	}
	b.within("--connections", int64(s.Connections), 1, maxConnections)
	b.within("--fill-connections", int64(s.FillConnections), 1, maxConnections)
	b.durationWithin("--duration", s.Duration, 100*time.Millisecond, maxDuration)
	b.durationWithin("--warmup", s.Warmup, 0, maxDuration)
	b.durationWithin("--timeout", s.Timeout, 100*time.Millisecond, maxTimeout)
	b.within("--answer-bytes", int64(s.AnswerBytes), 100, maxValue)
	b.within("--expiry-rate", s.ExpiryRate, 1, maxRate)
	b.within("--expiry-turns", int64(s.ExpiryTurns), 1, 99)
	return b.err()
}

// Run measures all levels. Wrong answers and failures are errors. A missed target is not.
func (s *scaleCommand) Run(ctx context.Context, to streams) error {
	if err := s.check(); err != nil {
		return err
	}
	return s.withCluster(ctx, to, "", func(c *localCluster) error {
		run := &scaleRun{scaleCommand: s, cluster: c, driver: newDriver(s.AnswerBytes, s.Timeout), to: to, nodes: len(c.nodes)}
		err := run.measure(ctx)
		if len(run.levels) == 0 {
			return err
		}
		return errors.Join(err, s.report(to, run.levels), run.failed())
	})
}

// scaleRun is one run of the command. Most of its methods are steps of measureLevel, and write
// their figures into the level. A turn is a short measurement, which alternates with those that it
// is compared with.
type scaleRun struct {
	*scaleCommand // the flags: r.Keys, r.Duration and so on
	cluster       *localCluster
	driver        *driver // puts load on the cluster, and checks the answers
	to            streams
	nodes         int // number of nodes so far, for the names of new ones
	levels        []scaleLevel
}

// measure measures all levels, until one fails.
func (r *scaleRun) measure(ctx context.Context) error {
	for _, keys := range r.Keys {
		level, err := r.measureLevel(ctx, keys)
		if err != nil {
			return fmt.Errorf("measure with %d keys: %w", keys, err)
		}
		r.levels = append(r.levels, level)
	}
	return nil
}

// measureLevel fills the cluster up to keys and runs all measurements.
func (r *scaleRun) measureLevel(ctx context.Context, keys uint64) (scaleLevel, error) {
	level := scaleLevel{Keys: keys, Failures: map[string]int64{}}
	snapshots, err := r.snapshots(ctx)
	if err != nil {
		return level, err
	}
	steps := []struct {
		name string
		do   func(context.Context, *scaleLevel) error
	}{
		{"filling", r.fill},
		{"settling", r.settle},
		{"memory", r.memory},
		{"replays and new keys, alternating with another cluster", r.compareWithSmall},
		{"expiry", r.expiry},
		{"restarts", r.restarts},
		{"settling", r.settle},
		{"disk", r.disk},
		{"a new node", r.replaceFollower},
	}
	if r.Than != "" {
		steps = steps[:4] // up to the comparison
	}
	for _, step := range steps {
		fmt.Fprintf(r.to.progress, "%s keys: %s\n", withCommas(float64(keys)), step.name)
		if step.name == "restarts" { // count the snapshots now: a restart resets the metrics
			after, err := r.snapshots(ctx)
			if err != nil {
				return level, err
			}
			level.setSnapshots(snapshots, after)
		}
		if err := errors.Join(step.do(ctx, &level), ctx.Err()); err != nil {
			return level, fmt.Errorf("%s: %w", step.name, err)
		}
	}
	return level, nil
}

// failed returns an error if operations failed at any level.
func (r *scaleRun) failed() error {
	var errs []error
	for _, level := range r.levels {
		failures := maps.Clone(level.Failures)
		for _, slow := range []outcome{unsent, late} { // only slow, not wrong: the table shows them
			delete(failures, string(slow))
		}
		if len(failures) > 0 {
			errs = append(errs, fmt.Errorf("operations failed with %d keys: %s: %s", level.Keys, formatFailures(failures), level.FirstFailure))
		}
	}
	return errors.Join(errs...)
}

func (r *scaleRun) fill(ctx context.Context, level *scaleLevel) (err error) {
	// Restarted and replaced nodes may have new addresses.
	r.driver.bench.addrs = r.cluster.addrs()
	level.FillPerSecond, err = r.driver.fill(ctx, level.Keys, min(r.FillConnections, int(level.Keys)), r.to.progress)
	return err
}

// settle waits until the stores are at rest. It has nothing to do with settling an unknown outcome.
func (r *scaleRun) settle(ctx context.Context, _ *scaleLevel) error {
	return r.awaitSettled(ctx, r.cluster.nodes)
}

// awaitSettled waits until none of the nodes has compacted or changed its size for 3 s.
func (r *scaleRun) awaitSettled(ctx context.Context, nodes []*localNode) error {
	limit := time.Now().Add(settleTimeout)
	type storeSums struct{ compactions, bytes float64 } // over all nodes
	var last storeSums
	for since := time.Now(); time.Since(since) < settledFor; {
		var now storeSums
		for _, n := range nodes {
			m, err := n.metrics(ctx)
			if err != nil {
				return err
			}
			now.compactions += m["onced_store_compactions"]
			now.bytes += m["onced_store_bytes"]
		}
		if now != last {
			last, since = now, time.Now()
		}
		if time.Now().After(limit) {
			fmt.Fprintf(r.to.progress, "still compacting after %s\n", settleTimeout)
			return nil
		}
		if err := sleepUntil(ctx, time.Now().Add(settledFor/10)); err != nil {
			return err
		}
	}
	return nil
}

// memory reads the memory of all nodes, and keeps the maximum.
func (r *scaleRun) memory(_ context.Context, level *scaleLevel) error {
	const mebi = 1 << 20
	for _, n := range r.cluster.nodes {
		memory, err := residentOf(n.process.Process.Pid)
		if err != nil {
			return err
		}
		level.ResidentMiB = max(level.ResidentMiB, float64(memory.all)/mebi)
		level.AnonymousMiB = max(level.AnonymousMiB, float64(memory.anonymous)/mebi)
		level.MappedMiB = max(level.MappedMiB, float64(memory.file)/mebi)
	}
	return nil
}

// disk reads the disk space of the followers, and keeps the maximum. It runs after the restarts:
// a node that was restarted has written everything to disk.
func (r *scaleRun) disk(ctx context.Context, level *scaleLevel) error {
	leader, err := r.cluster.leader(ctx)
	if err != nil {
		return err
	}
	for _, node := range r.cluster.nodes {
		if node == leader {
			continue
		}
		metrics, err := node.metrics(ctx)
		if err != nil {
			return err
		}
		if level.Stored = max(level.Stored, metrics[`onced_records{state="completed"}`]); level.Stored == 0 {
			return fmt.Errorf("%s stores no key", node.id)
		}
		state, errState := dirBytes(filepath.Join(node.dataDir(), "state"))
		log, errLog := dirBytes(filepath.Join(node.dataDir(), "raft"))
		if err := errors.Join(errState, errLog); err != nil {
			return err
		}
		level.StateBytesPerKey = max(level.StateBytesPerKey, float64(state)/level.Stored)
		level.LogMiB = max(level.LogMiB, float64(log)/(1<<20))
	}
	// The payload of a key is its response and the key itself, a UUID.
	level.DiskPerPayload = level.StateBytesPerKey / float64(r.AnswerBytes+len("00000000-0000-4000-8000-000000000000"))
	return nil
}

// expiry measures what it costs that keys expire. It claims and completes keys at a fixed
// rate, alternating between keys that last a day and keys that expire as fast as new ones
// come.
//
// A single stall of the disk decides the p99 of a turn. So there are many short turns, 21
// of each kind with 5 s each by default.
func (r *scaleRun) expiry(ctx context.Context, level *scaleLevel) (err error) {
	lasting, expiring := newTally(time.Time{}, time.Time{}), newTally(time.Time{}, time.Time{}) // sums of all turns
	var recordsBefore float64                                                                   // before the last turn with keys that expire
	for left := r.ExpiryTurns; left > 0; left-- {
		// The order alternates. The very last turn has keys that expire, so that awaitSweep can time
		// their deletion.
		expiringFirst := left%2 == 0
		for _, expire := range []bool{expiringFirst, !expiringFirst} {
			if !expire {
				lasting.merge(r.turnWithTTL(ctx, 24*time.Hour, level))
				continue
			}
			if recordsBefore, err = r.records(ctx); err != nil {
				return err
			}
			expiring.merge(r.turnWithTTL(ctx, shortTTL, level))
		}
	}
	level.WithoutExpiry.P99, level.WithExpiry.P99 = lasting.milliseconds(99), expiring.milliseconds(99)
	level.EndingPerSecond = float64(expiring.operations) / (float64(r.ExpiryTurns) * r.expiryTurn().Seconds())
	level.SweptAfterSeconds, err = r.awaitSweep(ctx, recordsBefore, time.Now().Add(shortTTL))
	return err
}

// turnWithTTL measures one turn with keys that expire after ttl.
func (r *scaleRun) turnWithTTL(ctx context.Context, ttl time.Duration, level *scaleLevel) *tally {
	claiming := func(k *ledgerClient) operation { return k.claimWithTTL(func() time.Duration { return ttl }) }
	t := r.driver.run(ctx, expiryWarmup, r.expiryTurn(), flow{connections: r.Connections, rate: r.ExpiryRate, operation: claiming})[0]
	level.addFailures(t)
	return t
}

func (r *scaleRun) expiryTurn() time.Duration { return r.Duration / expiryShare }

// awaitSweep waits until expired records are deleted, so that at most want are left. It returns
// the seconds since due, when the last of them expired.
func (r *scaleRun) awaitSweep(ctx context.Context, want float64, due time.Time) (float64, error) {
	for {
		now, err := r.records(ctx)
		if err != nil {
			return 0, err
		}
		if now <= want {
			return max(0, time.Since(due).Seconds()), nil
		}
		if time.Since(due) > sweepTimeout {
			return 0, fmt.Errorf("%.0f records are left %s after they ended", now-want, sweepTimeout)
		}
		if err := sleepUntil(ctx, time.Now().Add(probeEvery)); err != nil {
			return 0, err
		}
	}
}

// records returns the number of records on the leader, in any state.
func (r *scaleRun) records(ctx context.Context) (float64, error) {
	leader, err := r.cluster.leader(ctx)
	if err != nil {
		return 0, err
	}
	m, err := leader.metrics(ctx)
	return m[`onced_records{state="completed"}`] + m[`onced_records{state="claimed"}`] + m[`onced_records{state="unknown"}`], err
}

// snapshots returns the sums of the nodes' snapshot metrics.
func (r *scaleRun) snapshots(ctx context.Context) (sum snapshotSums, err error) {
	for _, n := range r.cluster.nodes {
		m, err := n.metrics(ctx)
		if err != nil {
			return sum, err
		}
		sum.count += m["onced_snapshot_seconds_count"]
		sum.seconds += m["onced_snapshot_seconds_sum"]
		sum.bytes += m["onced_snapshot_bytes_total"]
	}
	return sum, nil
}

// restarts restarts a follower, after a kill and after a graceful stop. Each time the
// node has just received new keys, which it has yet to flush and compact.
func (r *scaleRun) restarts(ctx context.Context, level *scaleLevel) error {
	for _, restart := range []struct {
		signal  syscall.Signal
		seconds *float64
	}{{syscall.SIGKILL, &level.KilledSeconds}, {syscall.SIGTERM, &level.RestartSeconds}} {
		const noWarmup = 0
		oneTurn := r.Duration / turnsPerCluster
		level.addFailures(r.driver.run(ctx, noWarmup, oneTurn, flow{connections: r.Connections, operation: creatingNew})...)
		follower, err := r.cluster.follower(ctx)
		if err != nil {
			return err
		}
		took, err := r.cluster.restart(ctx, follower, restart.signal)
		if err != nil {
			return err
		}
		*restart.seconds = took.Seconds()
	}
	return nil
}

// replaceFollower replaces a follower by a new, empty node, and measures its catch-up.
func (r *scaleRun) replaceFollower(ctx context.Context, level *scaleLevel) error {
	leader, err := r.cluster.leader(ctx)
	if err != nil {
		return err
	}
	old, err := r.cluster.follower(ctx)
	if err != nil {
		return err
	}
	if _, err := leader.ask(ctx, "DELETE", "/v1/cluster/nodes/"+old.id, "", 204); err != nil {
		return err
	}
	if err := errors.Join(old.end(syscall.SIGTERM), os.RemoveAll(old.dataDir())); err != nil {
		return err
	}
	r.nodes++
	added := &localNode{id: fmt.Sprintf("n%d", r.nodes), httpAddr: old.httpAddr, raftAddr: old.raftAddr, exited: make(chan struct{})}
	home := filepath.Dir(old.dataDir())
	added.log = filepath.Join(home, added.id+".log")
	args := append([]string{"serve", "--node-id", added.id, "--data-dir", filepath.Join(home, added.id),
		"--http-addr", added.httpAddr, "--raft-addr", added.raftAddr, "--join", leader.raftAddr}, r.ServeArg...)
	if err := r.cluster.replace(old, added, old.process.Path, args); err != nil {
		return err
	}
	return catchUp(ctx, leader, added, level)
}

// catchUp adds a node to the cluster, and notes in level how long it takes to catch up.
func catchUp(ctx context.Context, leader, added *localNode, level *scaleLevel) error {
	deadline := time.Now().Add(readyTimeout)
	for { // wait until it listens
		if _, err := added.ask(ctx, "GET", "/livez", "", 200); err == nil {
			break
		} else if time.Now().After(deadline) {
			return fmt.Errorf("%w\n%s", err, added.logTail())
		}
		if err := sleepUntil(ctx, time.Now().Add(probeEvery)); err != nil {
			return err
		}
	}
	ofLeader, err := leader.metrics(ctx)
	if err != nil {
		return err
	}
	startedAt := time.Now()
	body := fmt.Sprintf(`{"id":%q,"raft_addr":%q}`, added.id, added.raftAddr)
	if _, err := leader.ask(ctx, "POST", "/v1/cluster/nodes", body, 201); err != nil {
		return fmt.Errorf("%w\n%s", err, added.logTail())
	}
	err = added.awaitReady(ctx, func(m map[string]float64) bool { return m["onced_applied_index"] >= ofLeader["onced_applied_index"] })
	if err != nil {
		return err
	}
	level.CatchUpSeconds = time.Since(startedAt).Seconds()
	m, err := added.metrics(ctx)
	if err != nil {
		return err
	}
	if m["onced_snapshot_installs"] > 0 {
		rate := m["onced_store_bytes"] / 1e6 / level.CatchUpSeconds
		level.CatchUpMBPerSecond = &rate
	}
	runtime.GC() // so that this program's garbage does not disturb the next measurement
	return nil
}
