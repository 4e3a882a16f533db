package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"

	"github.com/onced/onced/tools/chaos/check"
	"github.com/onced/onced/tools/chaos/history"
	"github.com/onced/onced/tools/chaos/report"
)

// checkAndReport checks a history against onced's promises, writes the report into dir and prints the
// verdict. A broken promise is a finding, and makes the error errInvalid.
func checkAndReport(ctx context.Context, h *history.History, dir string, to streams) error {
	fmt.Fprintf(to.progress, "checking %d calls\n", len(h.Calls))
	verdict := check.History(ctx, h, check.Options{})
	if err := report.Write(dir, h, verdict); err != nil {
		return err
	}
	printVerdict(to.out, h, verdict, dir)
	return errorOf(verdict)
}

// errorOf returns the error that gives a verdict its exit status.
func errorOf(verdict *check.Verdict) error {
	switch verdict.Outcome {
	case check.Valid:
		return nil
	case check.Invalid:
		return fmt.Errorf("%w: %d findings", errInvalid, len(verdict.Findings))
	}
	return errors.New(string(check.Inconclusive))
}

func printVerdict(w io.Writer, h *history.History, verdict *check.Verdict, dir string) {
	withEvidence := 0 // faults for which something shows that they had an effect
	for _, f := range h.Faults {
		if f.Evidence != "" {
			withEvidence++
		}
	}
	fmt.Fprintf(w, "%s: %d calls on %d keys, %d without a response; seed %d\n", verdict.Outcome, verdict.Calls.All, verdict.Keys, verdict.Calls.WithoutResponse, h.Run.Seed)
	fmt.Fprintf(w, "%d faults, %d with evidence; longest time without a success: %v\n", len(h.Faults), withEvidence, verdict.Availability.Longest.Length().Rounded())
	printLibraryCalls(w, verdict.Library)
	printPartitionedKeys(w, verdict.Partitioned)
	printClockSteps(w, verdict.ClockSteps)
	for i, f := range verdict.Findings {
		if i == 5 {
			fmt.Fprintf(w, "  and %d more\n", len(verdict.Findings)-i)
			break
		}
		printFolded(w, "  ", describe(f))
		printEvidence(w, f)
	}
	for _, why := range verdict.Reasons {
		printFolded(w, "  ", why)
	}
	fmt.Fprintf(w, "report: %s\n", filepath.Join(dir, report.Page))
}

// printLibraryCalls prints what the application saw, if the run had one.
func printLibraryCalls(w io.Writer, calls check.LibraryCalls) {
	if calls.All > 0 {
		fmt.Fprintf(w, "The Go library made %d creates: %d failed, median %s, slowest %s.\n", calls.All, calls.Failed, calls.Median.Rounded(), calls.Slowest.Rounded())
	}
}

// printPartitionedKeys prints what shows that the partitions were real, if the run had any.
func printPartitionedKeys(w io.Writer, keys check.PartitionedKeys) {
	switch {
	case keys.Acknowledged > 0:
		fmt.Fprintf(w, "While partitioned, old leaders were sent %d new keys and acknowledged %d.\n", keys.Sent, keys.Acknowledged)
	case keys.Sent > 0:
		fmt.Fprintf(w, "While partitioned, old leaders were sent %d new keys and acknowledged none.\n", keys.Sent)
	}
}

// printClockSteps says that the machine's clock stepped, if it did.
func printClockSteps(w io.Writer, steps []*history.ClockStep) {
	if len(steps) > 0 {
		printFolded(w, "", report.ClockSteps(steps))
	}
}

// printEvidence prints the calls that prove a finding, and the work that was done for them (their
// effects). The report has them too, but the output may be all that is kept of a run.
func printEvidence(w io.Writer, f check.Finding) {
	const maxLines = 20
	var lines []string
	for _, c := range f.Calls {
		lines = append(lines, c.Line())
	}
	for _, e := range f.Effects {
		lines = append(lines, e.Line())
	}
	for i, line := range lines {
		if i == maxLines {
			fmt.Fprintf(w, "    and %d more\n", len(lines)-i)
			return
		}
		fmt.Fprintf(w, "    %s\n", line)
	}
}

func describe(f check.Finding) string { return fmt.Sprintf("%s: %s (%s)", f.Rule, f.What, f.Key) }

// screenWidth is the width of a small terminal, in characters.
const screenWidth = 80

// printFolded prints prefix and text, and folds text between words so that it fits the screen.
// Further lines are indented as far as prefix.
func printFolded(w io.Writer, prefix, text string) {
	line := ""
	for word := range strings.FieldsSeq(text) {
		if line != "" && len(prefix)+len(line)+len(" ")+len(word) > screenWidth {
			fmt.Fprintln(w, prefix+line)
			prefix, line = strings.Repeat(" ", len(prefix)), ""
		}
		line = strings.TrimPrefix(line+" "+word, " ")
	}
	fmt.Fprintln(w, prefix+line)
}
