//go:build linux

package measure

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/tools/chaos/fault"
)

// This file measures what clients see while a fault lasts. The clients call steadily (stream.go). One
// try waits for a healthy cluster, injects the fault, and heals it when the clients have successes
// again. Target.Lose runs many tries and summarizes them.

// Failover is how long the clients of gateways wait during each kind of fault, and which failures
// they see. Each gateway knows all nodes.
type Failover struct {
	Profile   string  `json:"raft_profile"`
	Election  Span    `json:"election_timeout"`
	Heartbeat Span    `json:"heartbeat_timeout"`
	Faults    []Fault `json:"faults"`
}

// NewFailover returns a result without faults. profile is the raft profile of the nodes.
func NewFailover(profile string) *Failover {
	timeouts := cluster.TimeoutsOf(profile)
	return &Failover{Profile: profile, Election: Span(timeouts.Election), Heartbeat: Span(timeouts.Heartbeat)}
}

// Fault is the result for one kind of fault. Each try counts with the client that fared worst.
type Fault struct {
	Kind string `json:"kind"`
	// Wait summarizes the longest wait for a response in each try.
	Wait Figure `json:"longest_wait"`
	// Gap summarizes the longest time without a success in each try.
	Gap      Figure   `json:"time_without_success"`
	Calls    int      `json:"calls"`    // from each fault until the cluster is healthy again
	Failures Failures `json:"failures"` // among those calls
	// Elections is how many terms began during the faults. It is nil if the system does not say.
	Elections *int `json:"elections,omitempty"`
}

// Target is the cluster under test, its clients, and the fault to inject. The cluster may be
// another system than onced.
type Target struct {
	Clients []Client
	// Every is the time between two calls of a client. Default 20 ms.
	Every time.Duration
	// Timeout is the timeout of one call.
	Timeout time.Duration
	// Lasts is how long each fault stays at least, if that is longer than Struck.Lasts.
	Lasts time.Duration
	// Calm waits until the cluster is healthy.
	Calm func(context.Context) error
	// Strike puts the fault in place.
	Strike func(context.Context) (Struck, error)
}

// Struck is a fault that is in place.
type Struck struct {
	// Lasts is how long it stays at least. After that it is healed when every client has successes
	// again, or after HealAfter.
	Lasts time.Duration
	// Heal ends it.
	Heal func(context.Context) error
	// Report is called after Heal, unless it is nil. It returns how many terms began, and what shows
	// that the fault had an effect.
	Report func() (elections int, evidence string)
}

// HealAfter is how long a fault stays beyond its minimum if clients still have no successes. By
// then their first calls have failed.
const HealAfter = 12 * time.Second

// TargetOf returns the Target for a onced cluster. kind is one of fault.Strikes.
func TargetOf(c *fault.Cluster, kind string, clients ...Client) Target {
	return Target{
		Clients: clients, Timeout: callWithin, Calm: c.AwaitCalm,
		Strike: func(ctx context.Context) (Struck, error) {
			struck, err := c.Strike(ctx, kind)
			if err != nil {
				return Struck{}, err
			}
			var after fault.Leadership
			return Struck{
				Lasts: struck.Lasts,
				Heal: func(ctx context.Context) error {
					err := struck.Heal(ctx)
					after = c.Leadership(ctx)
					return err
				},
				Report: func() (int, string) {
					return int(max(after.Term, struck.Before.Term) - struck.Before.Term), struck.Evidence()
				},
			}, nil
		},
	}
}

// Lose injects the fault under load, tries times, and summarizes what clients see.
func (t Target) Lose(ctx context.Context, kind string, tries int, progress io.Writer) (Fault, error) {
	result := Fault{Kind: kind, Failures: Failures{}}
	var longest, gaps []time.Duration
	err := t.runTrials(ctx, kind, tries, func(s *stream, outcome trial) {
		var wait, gap time.Duration
		failures := Failures{}
		for i := range t.Clients {
			calls := s.callsOf(i)
			wait = max(wait, time.Duration(Summarize(waits(calls, outcome.outage)).Worst))
			gap = max(gap, longestGap(calls, outcome.outage))
			made, failed := countCalls(calls, outcome.untilHealthy)
			result.Calls += made
			failures.add(failed)
		}
		longest, gaps = append(longest, wait), append(gaps, gap)
		result.Failures.add(failures)
		line := fmt.Sprintf("%s %d of %d: waited %v, %v without a success, failures: %v", kind, len(gaps), tries, Span(wait), Span(gap), failures)
		if outcome.Report != nil {
			elections, evidence := outcome.Report()
			result.Elections = cmp.Or(result.Elections, new(int))
			*result.Elections += elections
			line += strings.TrimSuffix(fmt.Sprintf(", elections: %d; %s", elections, evidence), "; ")
		}
		fmt.Fprintln(progress, line)
	})
	result.Wait, result.Gap = Summarize(longest), Summarize(gaps)
	return result, err
}

// trial is one try: its fault, and two stretches of time that begin with the injection.
type trial struct {
	Struck
	outage       window // until the fault is healed
	untilHealthy window // until the cluster is healthy again
}

// runTrials injects the fault tries times, and calls evaluate after each. Meanwhile the clients make
// calls, which the stream records.
func (t Target) runTrials(ctx context.Context, name string, tries int, evaluate func(*stream, trial)) error {
	s := startStream(ctx, name, cmp.Or(t.Every, defaultEvery), t.Timeout, t.Clients...)
	defer s.stop()
	for try := range tries {
		outcome, err := t.runTrial(ctx, s)
		if err != nil {
			return fmt.Errorf("%s, try %d: %w", name, try+1, err)
		}
		evaluate(s, outcome)
	}
	return nil
}

func (t Target) runTrial(ctx context.Context, s *stream) (outcome trial, err error) {
	if err := s.awaitCalm(ctx, t.Calm); err != nil {
		return outcome, err
	}
	begin := s.now()
	if outcome.Struck, err = t.Strike(ctx); err != nil {
		return outcome, err
	}
	lasts := max(t.Lasts, outcome.Lasts)
	bound, cancel := context.WithTimeout(ctx, lasts+HealAfter)
	defer cancel()
	_ = s.awaitSuccesses(bound, s.now()+lasts) // on a timeout the failures show it
	outcome.outage = window{begin, s.now()}
	if err := outcome.Heal(context.WithoutCancel(ctx)); err != nil {
		return outcome, err
	}
	err = s.awaitCalm(ctx, t.Calm)
	outcome.untilHealthy = window{begin, s.now()}
	return outcome, err
}

// awaitCalm waits until the cluster is healthy and every client has successes.
func (s *stream) awaitCalm(ctx context.Context, clusterCalm func(context.Context) error) error {
	if err := clusterCalm(ctx); err != nil {
		return err
	}
	return s.awaitSuccesses(ctx, s.now())
}

// Print writes a table.
func (f *Failover) Print(to io.Writer) error {
	fmt.Fprintf(to, "Clients of three gateways, which know all nodes; --raft-profile %s: election timeout %v, heartbeat timeout %v.\n", f.Profile, f.Election, f.Heartbeat)
	return PrintFaults(to, "fault", f.Faults)
}

// PrintFaults writes a table of faults. heading is the title of the column of kinds.
func PrintFaults(to io.Writer, heading string, faults []Fault) error {
	fmt.Fprint(to, "Of each try: the longest wait for a response, and the longest gap between two successes.\n\n")
	var rows [][]string
	for _, f := range faults {
		elections := ""
		if f.Elections != nil {
			elections = fmt.Sprint(*f.Elections)
		}
		rows = append(rows, []string{
			f.Kind, fmt.Sprint(f.Gap.Times), f.Wait.Median.String(), f.Wait.P90.String(), f.Wait.Worst.String(),
			f.Gap.Median.String(), f.Gap.Worst.String(), elections, fmt.Sprint(f.Calls), f.Failures.String(),
		})
	}
	return table(to, []string{heading, "tries", "wait: median", "p90", "worst", "gap: median", "worst", "elections", "calls", "failures"}, rows)
}
