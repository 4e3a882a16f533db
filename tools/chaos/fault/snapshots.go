package fault

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// This file has one fault, snapshotKill: the leader dies while it sends a snapshot.

// ShortLog are flags that make nodes keep a short log. A node that misses some seconds of
// load then needs a snapshot to catch up.
var ShortLog = []string{"--snapshot-entries=256", "--snapshot-interval=1s", "--trailing-entries=256"}

const (
	// shortenedWithin bounds the wait until the logs no longer hold the entries that a stopped node
	// needs. With long logs this takes longer, and the fault does not count.
	shortenedWithin = 40 * time.Second
	// installedWithin bounds the wait for a snapshot to begin, and for it to be
	// installed.
	installedWithin = 20 * time.Second
	// arrivalPollEvery is how often startAndAwaitSnapshot looks for a snapshot. A small one arrives
	// within milliseconds.
	arrivalPollEvery = time.Millisecond
)

// snapshotKill keeps a follower down until the other logs no longer hold the entries that it needs.
// It restarts the follower, and kills the leader as soon as a snapshot begins to arrive. The
// follower may install that snapshot, or one from the next leader.
//
// A fault counts only with evidence that it had its effect. Here that is the installed snapshot.
func snapshotKill(ctx context.Context, f *injection) error {
	behind, _, err := f.randomFollower(ctx)
	if err != nil {
		return err
	}
	f.affects(behind)
	applied, err := behind.Metric(ctx, "onced_applied_index")
	if err != nil {
		return err
	}
	if err := f.kill(ctx, behind); err != nil {
		return err
	}
	shortened, cancel := context.WithTimeout(ctx, shortenedWithin)
	defer cancel()
	err = await(shortened, "logs to be shortened", func() bool { return f.oldestEntry(shortened, f.others(behind)) > applied+1 })
	if err != nil { // no snapshot will be needed
		f.evidence = nil // so the fault does not count
		return ctx.Err()
	}
	leader, err := f.awaitLeader(ctx)
	if err != nil {
		return err
	}
	f.affects(leader)
	arriving, err := f.startAndAwaitSnapshot(ctx, behind)
	if err != nil {
		return err
	}
	if err := f.kill(ctx, leader); err != nil {
		return err
	}
	if err := f.awaitNewLeader(ctx, leader); err != nil {
		return err
	}
	return f.awaitInstall(ctx, behind, leader, arriving)
}

// oldestEntry returns the index of the oldest log entry that any of the nodes still has, or 0 if
// one of them does not respond.
func (f *injection) oldestEntry(ctx context.Context, nodes []*Node) (first float64) {
	for i, n := range nodes {
		index, err := n.Metric(ctx, "onced_log_first_index")
		if err != nil {
			return 0
		}
		if i == 0 || index < first {
			first = index
		}
	}
	return first
}

// startAndAwaitSnapshot starts a node and waits until a snapshot begins to arrive. It returns
// false if none does in time.
func (f *injection) startAndAwaitSnapshot(ctx context.Context, n *Node) (arriving bool, err error) {
	before := stateDirs(n)
	if err := n.Start(); err != nil {
		return false, err
	}
	bound, cancel := context.WithTimeout(ctx, installedWithin)
	defer cancel()
	tick := time.NewTicker(arrivalPollEvery)
	defer tick.Stop()
	for {
		if slices.ContainsFunc(stateDirs(n), func(name string) bool { return !slices.Contains(before, name) }) {
			return true, nil
		}
		select {
		case <-tick.C:
		case <-bound.Done():
			return false, ctx.Err()
		}
	}
}

// stateDirs returns the directories with a node's state. Each snapshot that arrives adds
// one.
func stateDirs(n *Node) (names []string) {
	entries, err := os.ReadDir(filepath.Join(n.DataDir, "state"))
	if err != nil {
		return nil // the caller looks again
	}
	for _, e := range entries {
		if e.IsDir() {
			names = append(names, e.Name())
		}
	}
	return names
}

// awaitInstall waits until the follower reports that it has installed a snapshot. This is evidence
// only if a snapshot was arriving when the leader was killed, and another node leads now.
func (f *injection) awaitInstall(ctx context.Context, follower, killed *Node, arriving bool) error {
	bound, cancel := context.WithTimeout(ctx, installedWithin)
	defer cancel()
	installs := 0.0
	_ = await(bound, "a snapshot to be installed", func() bool { // on a timeout installs is 0
		count, err := follower.Metric(bound, "onced_snapshot_installs")
		installs = count
		return err == nil && count > 0
	})
	// The follower responds to no heartbeat during a long install, so the new leader may have stepped down meanwhile.
	replaced := await(bound, "a leader", func() bool {
		leader := f.leadershipOf(bound, f.others(killed)).Leader
		return leader != nil && leader != killed
	}) == nil
	if !arriving || installs == 0 || !replaced {
		f.evidence = nil // so the fault does not count
		return ctx.Err()
	}
	f.addEvidence("a snapshot was arriving at %s then, and it says that it installed %v", follower.Name(), installs)
	return nil
}
