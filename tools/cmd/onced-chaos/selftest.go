package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/onced/onced/tools/chaos/check"
	"github.com/onced/onced/tools/chaos/history"
	"github.com/onced/onced/tools/chaos/plant"
	"github.com/onced/onced/tools/chaos/solo"
)

// selftestCommand tests the checker, which verifies a history (the calls and responses of a run) against
// onced's promises. It plants bugs in a valid history, and requires that the checker finds each.
//
// A bug (a plant.Fault) is an edit of the history, which one particular rule of the checker must
// report. A bug that does not fit this history stays pending, and is tried in the next.
type selftestCommand struct {
	History  string        `placeholder:"FILE" help:"A valid history to plant in. Default: some are made, with a node in this process, until each fault had its place."`
	Duration time.Duration `default:"8s" help:"How long the load runs to record one history. Not used with --history."`
	Seed     uint64        `default:"1" help:"The seed of the load for the first history. Each further history adds 1. Not used with --history."`
}

const (
	// selftestCalls is the minimum number of calls in a history to plant in.
	selftestCalls = 300
	// selftestHistories is how many histories are made at most. Not every one has a place
	// for every bug: some need a lease that is held while another client claims.
	selftestHistories = 6
)

// Run prints a line for each bug. A missed one is an error.
func (s *selftestCommand) Run(ctx context.Context, to streams) error {
	if s.History != "" {
		h, err := readHistory(s.History)
		if err != nil {
			return err
		}
		return plantAll(ctx, to.out, h, plant.Faults()).err()
	}
	result := plantResult{pending: plant.Faults()}
	for i := range uint64(selftestHistories) {
		h, err := makeHistory(ctx, s.Seed+i, s.Duration)
		if err != nil {
			return err
		}
		if result = plantAll(ctx, to.out, h, result.pending); result.fatal != nil || len(result.pending) == 0 {
			break
		}
	}
	return result.err()
}

// plantResult is the result of planting bugs in one history.
type plantResult struct {
	pending []plant.Fault // bugs to try in another history
	reasons []error       // why each of them is pending
	fatal   error         // an error that no other history can resolve
}

func (r plantResult) err() error {
	if r.fatal == nil && len(r.pending) > 0 {
		return fmt.Errorf("%w: %w", errInvalid, errors.Join(r.reasons...))
	}
	return r.fatal
}

// Reasons to try a bug in another history.
var (
	errNoPlace   = errors.New("the history has no place for it: make a longer one")
	errOtherRule = errors.New("it is seen, but not by the rule that is there for it")
)

// plantAll plants each bug in h, one at a time, and prints the verdicts.
func plantAll(ctx context.Context, out io.Writer, h *history.History, faults []plant.Fault) (result plantResult) {
	options := check.Options{MinCalls: selftestCalls}
	baseline := check.History(ctx, h, options)
	fmt.Fprintf(out, "%-12s nothing planted, %d calls on %d keys\n", baseline.Outcome, baseline.Calls.All, baseline.Keys)
	if baseline.Outcome != check.Valid {
		printVerdict(out, h, baseline, "")
		result.fatal = fmt.Errorf("%w: the checker finds fault with a history as it should be, or the history is no good", errInvalid)
		return result
	}
	var missed []error
	for _, f := range faults {
		err := plantAndCheck(ctx, h, f, options)
		switch {
		case err == nil:
			fmt.Fprintf(out, "%-12s %s\n", check.Invalid, f.Name)
		case errors.Is(err, errNoPlace) || errors.Is(err, errOtherRule):
			result.pending, result.reasons = append(result.pending, f), append(result.reasons, fmt.Errorf("%s: %w", f.Name, err))
		default:
			fmt.Fprintf(out, "%-12s %s: %v\n", "MISSED", f.Name, err)
			missed = append(missed, fmt.Errorf("%s: %w", f.Name, err))
		}
	}
	if len(missed) > 0 {
		result.fatal = fmt.Errorf("%w: the checker misses what is wrong: %w", errInvalid, errors.Join(missed...))
	}
	return result
}

// plantAndCheck plants f, and returns an error unless f's rule finds it.
func plantAndCheck(ctx context.Context, h *history.History, f plant.Fault, o check.Options) error {
	planted, ok, err := f.In(h)
	switch {
	case err != nil:
		return err
	case !ok:
		return errNoPlace
	}
	v := check.History(ctx, planted, o)
	if v.Outcome != check.Invalid {
		return fmt.Errorf("the verdict is %s", v.Outcome)
	}
	if !slices.ContainsFunc(v.Findings, func(found check.Finding) bool { return found.Rule == f.Rule }) {
		return fmt.Errorf("%w, %s", errOtherRule, f.Rule)
	}
	return nil
}

// makeHistory records a history of a node in this process.
func makeHistory(ctx context.Context, seed uint64, load time.Duration) (h *history.History, err error) {
	dir, err := os.MkdirTemp("", "onced-chaos-")
	if err != nil {
		return nil, fmt.Errorf("make directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	return solo.Run(ctx, solo.Config{Dir: dir, Seed: seed, Duration: load, To: io.Discard})
}
