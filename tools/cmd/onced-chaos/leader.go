package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/onced/onced/tools/chaos/fault"
	"github.com/onced/onced/tools/chaos/history"
	"github.com/onced/onced/tools/internal/child"
	"github.com/onced/onced/tools/internal/wait"
)

// This file makes a leader fail, and prints the table of failovers.

// leaderFault is a fault by its names: in the history, for fault.Cluster.Strike, and in the table.
type leaderFault struct{ kind, strike, label string }

var (
	kill      = leaderFault{"kill-leader", "kill-leader", "kill -9"}
	pause     = leaderFault{"pause-leader", "pause-leader", "pause"}
	partition = leaderFault{"partition-clients-reach-leader", "cut-off-leader", "partition"}

	// leaderFaults are the faults of one round.
	leaderFaults = []leaderFault{kill, pause, partition}
)

const (
	// calmFor is how long the whole cluster works before each fault.
	calmFor = 700 * time.Millisecond
	// downFor is how long the old leader stays away after the failover, so that it has to catch up.
	downFor = 700 * time.Millisecond
	// failoverWithin bounds the wait for a write after a fault.
	failoverWithin = 20 * time.Second
)

// checkNodeFlags refuses the flags that name or secure a cluster, and those of the other settings.
func checkNodeFlags(flags []string, others ...string) error {
	for _, flag := range flags {
		name, _, _ := strings.Cut(flag, "=")
		name, isFlag := strings.CutPrefix(name, "--")
		if isFlag && (child.IsClusterSetting(name) || slices.Contains(others, name)) {
			return fmt.Errorf("the test must control --%s itself: remove --flags=%s", name, flag)
		}
	}
	return nil
}

// failover is one change of leader. Its times count from the start of the run.
type failover struct {
	leaderFault
	from, to string
	at, took history.Nano
	away     history.Period // when the fault was certainly in place

	cluster   *fault.Cluster
	struck    *fault.Struck
	startedAt time.Time // of the run
}

// beginFailover waits for a healthy cluster, and injects a fault. The fault stays until finish.
func beginFailover(ctx context.Context, cluster *fault.Cluster, kind leaderFault, startedAt time.Time) (*failover, error) {
	if err := cluster.AwaitCalm(ctx); err != nil {
		return nil, err
	}
	if err := wait.For(ctx, calmFor); err != nil {
		return nil, err
	}
	struck, err := cluster.Strike(context.WithoutCancel(ctx), kind.strike) // half a kill would never be healed
	if err != nil {
		return nil, err
	}
	f := &failover{leaderFault: kind, from: struck.Before.Leader.ID, to: "unknown", cluster: cluster, struck: struck, startedAt: startedAt}
	f.at, f.away.Begin = history.Span(struck.At.Sub(startedAt)), f.now()
	return f, nil
}

func (f *failover) now() history.Nano { return history.Span(time.Since(f.startedAt)) }

// finish heals the fault, once awaitCommit has returned the time at which the other nodes worked again.
func (f *failover) finish(ctx context.Context, awaitCommit func(context.Context) (history.Nano, error)) error {
	bound, cancel := context.WithTimeout(ctx, failoverWithin)
	defer cancel()
	committed, err := awaitCommit(bound)
	if err == nil {
		f.took = committed - f.at
		err = wait.For(ctx, downFor)
	}
	if leader := f.cluster.Leadership(ctx).Leader; leader != nil {
		f.to = leader.ID
	}
	f.away.End = f.now()
	return errors.Join(err, f.struck.Heal(ctx))
}

const failoverRow = "%7s  %-12s  %-10s  %13v\n"

func printFailoverHeading(w io.Writer) {
	fmt.Fprintf(w, failoverRow, "time", "fault", "new leader", "failover time")
}

func (f *failover) print(w io.Writer) {
	fmt.Fprintf(w, failoverRow, seconds(f.at), f.label+" "+f.from, f.to, f.took.Rounded())
}
