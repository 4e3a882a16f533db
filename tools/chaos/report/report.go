// Package report writes the result of a run: an HTML page, a plot, and for each violation
// the part of the history that shows it.
package report

import (
	"bytes"
	"cmp"
	"embed"
	"errors"
	"fmt"
	"html/template"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/onced/onced/tools/chaos/check"
	"github.com/onced/onced/tools/chaos/history"
)

// The files of a report, in its directory.
const (
	Page     = "report.html"
	Plot     = "plot.png" // the charts as one picture; the page does not need it
	Findings = "findings" // a directory, if there are any
)

// Headline returns an outcome with its meaning, for the page and for the terminal.
func Headline(o check.Outcome) string {
	return string(o) + ": " + map[check.Outcome]string{
		check.Valid:        "the history is linearizable",
		check.Invalid:      "a guarantee was violated",
		check.Inconclusive: "no violation was found, but the run is incomplete",
	}[o]
}

// ClockSteps describes one or more steps of the clock, for the page and for the terminal.
func ClockSteps(steps []*history.ClockStep) string {
	size := func(s *history.ClockStep) history.Nano { return max(s.By, -s.By) }
	largest := slices.MaxFunc(steps, func(a, b *history.ClockStep) int { return cmp.Compare(size(a), size(b)) })
	how := size(largest).Rounded() + " ahead"
	if largest.By < 0 {
		how = size(largest).Rounded() + " back"
	}
	if len(steps) > 1 {
		how = fmt.Sprintf("%d times, by up to %s", len(steps), size(largest).Rounded())
	}
	return "The machine's clock stepped " + how + ". The check allows for that."
}

// FailoverGuarantees is what a valid run of "onced-chaos failover" has shown.
const FailoverGuarantees = "Within its TTL, no key created two resources and every retry got the original response. " +
	"No key expired early or came back, and every resource that was read back was there."

// guarantees returns what a run has shown if it is valid.
func guarantees(run history.Run) string {
	if run.TestsExpiry {
		return FailoverGuarantees
	}
	return "A single server that handles one request at a time could have given the same responses, and every rule under Checks holds."
}

//go:embed page.html page.css
var files embed.FS

var page = template.Must(template.New("page.html").Funcs(template.FuncMap{
	"headline":   Headline,
	"guarantees": guarantees,
	"clockSteps": ClockSteps,
	"short":      func(d time.Duration) string { return history.Span(d).Rounded() },
	"join":       func(all []string) string { return strings.Join(all, ", ") },
}).ParseFS(files, "page.html", "page.css"))

// view is what the page shows.
type view struct {
	History   *history.History
	Verdict   *check.Verdict
	Phases    []phase
	Faults    []faultRow
	Failovers []string // the failover times, if they were measured
	// Application is the chart of the library's calls, or nil. Charts are those of the test's own clients.
	Application *figure
	Charts      []figure
	Terms       int // elections that were observed
	Took        time.Duration
}

type faultRow struct {
	*history.Fault
	Gap check.Gap // the longest time without a success during the fault
}

// Write writes the report on a history and its verdict into dir. It removes the findings
// of an earlier report.
func Write(dir string, h *history.History, v *check.Verdict) error {
	charts := chartsOf(h)
	if err := writePicture(filepath.Join(dir, Plot), charts); err != nil {
		return err
	}
	content := view{History: h, Verdict: v, Phases: phasesOf(h), Took: v.Took}
	for _, c := range charts {
		f, err := figureOf(c)
		if err != nil {
			return err
		}
		content.Charts = append(content.Charts, f)
	}
	if v.Library.All > 0 {
		content.Application, content.Charts = &content.Charts[0], content.Charts[1:]
	}
	for i, f := range h.Faults {
		content.Faults = append(content.Faults, faultRow{f, v.Availability.PerFault[i]})
		if f.Failover > 0 {
			content.Failovers = append(content.Failovers, f.Failover.Rounded())
		}
	}
	for i, l := range h.Leaders {
		if i > 0 && l.Term > h.Leaders[i-1].Term {
			content.Terms++
		}
	}
	var html bytes.Buffer
	if err := page.Execute(&html, content); err != nil {
		return fmt.Errorf("make page: %w", err)
	}
	if err := os.WriteFile(filepath.Join(dir, Page), html.Bytes(), 0o600); err != nil {
		return fmt.Errorf("write page: %w", err)
	}
	return writeFindings(filepath.Join(dir, Findings), h, v)
}

// writeFindings writes two files for each violation: a description, and the part of the history.
func writeFindings(dir string, h *history.History, v *check.Verdict) error {
	if err := os.RemoveAll(dir); err != nil {
		return fmt.Errorf("remove earlier findings: %w", err)
	}
	if len(v.Findings) == 0 {
		return nil
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("make directory: %w", err)
	}
	for i, f := range v.Findings {
		name := filepath.Join(dir, fmt.Sprintf("%02d-%s", i+1, f.Rule))
		if err := os.WriteFile(name+".txt", []byte(describe(h, f)), 0o600); err != nil {
			return fmt.Errorf("write finding: %w", err)
		}
		if err := writeHistory(name+".ndjson", excerpt(h, f)); err != nil {
			return err
		}
	}
	return nil
}

// excerpt returns the part of h that shows f: the whole history of its key, which can be checked by
// itself. If f is about no key, the nodes disagree, and the part is the final state of each.
func excerpt(h *history.History, f check.Finding) *history.History {
	part := &history.History{Run: h.Run, Faults: h.Faults, Leaders: h.Leaders, ClockSteps: h.ClockSteps}
	if f.Key == (history.Key{}) {
		part.States = h.States
		return part
	}
	for _, c := range h.Calls {
		if c.Of() == f.Key {
			part.Calls = append(part.Calls, c)
		}
	}
	for _, e := range h.Effects {
		if e.Of() == f.Key {
			part.Effects = append(part.Effects, e)
		}
	}
	return part
}

func writeHistory(name string, h *history.History) (err error) {
	file, err := os.OpenFile(name, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return fmt.Errorf("write finding: %w", err)
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	return history.Write(file, h)
}

// describe returns f as text, with a line for each call and effect that shows it.
func describe(h *history.History, f check.Finding) string {
	var text strings.Builder
	fmt.Fprintf(&text, "rule  %s\nkey   %s\nseed  %d\n\n%s\n\n", f.Rule, f.Key, h.Run.Seed, f.What)
	for _, c := range f.Calls {
		text.WriteString(c.Line() + "\n")
	}
	for _, e := range f.Effects {
		text.WriteString(e.Line() + "\n")
	}
	return text.String()
}
