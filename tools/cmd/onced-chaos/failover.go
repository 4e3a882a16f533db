package main

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/onced/onced/tools/chaos/check"
	"github.com/onced/onced/tools/chaos/history"
	"github.com/onced/onced/tools/chaos/load"
	"github.com/onced/onced/tools/chaos/report"
)

// failoverCommand is a short run with one question: what happens to POST /create, and to the expiry
// of its keys, when the leader fails? Its nodes have free ports and data of their own. With the default
// flags, they have the default Raft settings, and all its output fits on a screen of 80 by 24.
type failoverCommand struct {
	Rounds int      `default:"2" help:"The number of rounds. Each round kills, pauses and partitions the leader once."`
	Seed   uint64   `help:"Decides the load. Default: a random seed, which is part of the report's path."`
	Out    string   `placeholder:"DIR" help:"Where history, logs and report are kept. Default: .chaos/TIME-SEED."`
	Onced  string   `placeholder:"FILE" help:"The onced to test. Default: it is built from the source in the working directory."`
	Flags  []string `placeholder:"FLAG" sep:"none" help:"A further flag for every node, as --flags=--log-store=bolt; may be given several times. The test itself sets addresses, security, --config, --ttl and --unique."`
}

// checkedSettings are the node settings that the load and the checker rely on. With another TTL, for
// example, a correct cluster would be found INVALID.
var checkedSettings = []string{"config", "ttl", "gateway-ttl", "unique"}

func (cmd *failoverCommand) check() error {
	if cmd.Rounds < 1 {
		return fmt.Errorf("--rounds is %d, and must be at least 1", cmd.Rounds)
	}
	return checkNodeFlags(cmd.Flags, checkedSettings...)
}

const (
	failoverClients = 24
	// failoverTTL lets a key live through about two changes of leader. It exceeds a pause, which takes
	// under 2 s. After a longer one, a node may wake with a create whose key has expired, and create a
	// second resource. The guarantees allow that, and so does the checker.
	failoverTTL = 6 * time.Second
)

// Run prints a line for each fault as it happens, and then the verdict.
func (cmd *failoverCommand) Run(ctx context.Context, to streams) error {
	if err := cmd.check(); err != nil {
		return err
	}
	run := &runCommand{Loopback: true, TTL: failoverTTL, Scripts: failoverClients, Seed: cmd.Seed, Out: cmd.Out, Onced: cmd.Onced, Flags: cmd.Flags}
	for _, f := range leaderFaults {
		run.Faults = append(run.Faults, f.kind)
	}
	run.Duration = time.Duration(cmd.Rounds*len(leaderFaults)) * (calmFor + downFor)
	fmt.Fprintf(to.out, "Starting 3 nodes. %d clients send POST /create, and retry at other nodes.\n", failoverClients)
	fmt.Fprintf(to.out, "Keys expire after %v.\n\n", failoverTTL)
	begin, stop := reportSlowSteps(to.progress, "building and starting the nodes")
	defer stop()
	inject := func(r *activeRun, ctx context.Context, _ []string) error {
		defer begin("reading keys back")
		return explainTimeout(r.failLeaders(ctx, cmd.Rounds, to.out, begin))
	}
	// Most keys have expired by the read-back, so it reads few. A lost write shows as a missing resource.
	h, err := run.record(ctx, scenario{relays: true, createOnly: true, testsExpiry: true, keepKeys: 200, application: true, injectFaults: inject}, io.Discard)
	if err != nil {
		return explainTimeout(err)
	}
	begin("checking the history")
	verdict := check.History(ctx, h, check.Options{})
	if err := report.Write(run.Out, h, verdict); err != nil {
		return err
	}
	printShortVerdict(to.out, verdict, run.Out)
	return errorOf(verdict)
}

// failLeaders kills, pauses and partitions the leader in turn, and prints a table of the failover times.
// Meanwhile it follows keys past their expiry, so it returns a TTL after the last fault.
func (r *activeRun) failLeaders(ctx context.Context, rounds int, out io.Writer, begin func(step string)) error {
	var following sync.WaitGroup
	defer following.Wait()
	faultsOver := make(chan struct{})
	defer close(faultsOver)
	following.Go(func() { r.load.FollowKeys(ctx, faultsOver) })

	printFailoverHeading(out)
	for i := range rounds * len(leaderFaults) {
		kind := leaderFaults[i%len(leaderFaults)]
		begin("at the fault \"" + kind.label + "\"")
		f, err := r.failLeader(ctx, kind)
		if err != nil {
			return fmt.Errorf("%s: %w", kind.kind, err)
		}
		f.print(out)
		if away := f.away.End - f.at; kind != kill && away >= history.Span(failoverTTL) {
			fmt.Fprintf(out, "Warning: that %s took %v, longer than the TTL. Is the machine busy?\n", kind.label, away.Rounded())
		}
	}
	fmt.Fprintln(out, "\nFailover time lasts from the fault until a new key is acknowledged again.")
	fmt.Fprintln(out, "Waiting for keys to expire, and then reading keys and resources back.")
	return nil
}

// failLeader injects one fault, waits until writes work again, heals the fault, and records it.
func (r *activeRun) failLeader(ctx context.Context, kind leaderFault) (*failover, error) {
	f, err := beginFailover(ctx, r.cluster, kind, r.startedAt)
	if err != nil {
		return nil, err
	}
	isOld := func(n load.Node) bool { return n.ID == f.from }
	old, survivors := r.nodes()[slices.IndexFunc(r.nodes(), isOld)], slices.DeleteFunc(r.nodes(), isOld)
	record := &history.Fault{Kind: kind.kind, Nodes: []string{f.from}, Begin: f.at}
	if kind == partition {
		record.Partitioned = &f.away
		stop := r.load.SendNewKeys(ctx, old)
		defer stop()
	}
	err = f.finish(ctx, func(ctx context.Context) (history.Nano, error) { return r.load.FirstWrite(ctx, survivors) })
	record.End, record.Failover = r.clock(), f.took
	if err != nil {
		record.Error = err.Error()
	} else {
		record.Evidence = f.to + " took over"
	}
	r.writer.Fault(record)
	return f, err
}

// printShortVerdict prints at most eleven lines, and a note if the clock stepped.
// The report has all findings, with their evidence.
func printShortVerdict(w io.Writer, verdict *check.Verdict, dir string) {
	printLibraryCalls(w, verdict.Library)
	printPartitionedKeys(w, verdict.Partitioned)
	printClockSteps(w, verdict.ClockSteps)
	fmt.Fprintf(w, "Checked %d tries on %d keys, of which %d got no response or 503.\n",
		verdict.Calls.All, verdict.Keys, verdict.Calls.WithoutResponse+verdict.Calls.Unavailable)
	fmt.Fprintf(w, "Saw %d keys expire, %d of them across a change of leader.\n\n", verdict.Expired.Keys, verdict.Expired.AcrossLeaders)
	details := verdict.Reasons
	headline := report.Headline(verdict.Outcome) + "."
	switch verdict.Outcome {
	case check.Valid:
		headline += " " + report.FailoverGuarantees
	case check.Invalid:
		details = nil
		for _, f := range verdict.Findings {
			details = append(details, describe(f))
		}
	}
	printFolded(w, "", headline)
	var folded strings.Builder
	for _, detail := range details {
		printFolded(&folded, "  ", detail)
	}
	const maxLines = 3
	lines := slices.Collect(strings.Lines(folded.String()))
	if len(lines) > maxLines {
		lines = append(lines[:maxLines], "  The report has the rest.\n")
	}
	fmt.Fprintf(w, "%sreport: %s\n", strings.Join(lines, ""), filepath.Join(dir, report.Page))
}
