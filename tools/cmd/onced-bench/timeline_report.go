package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"image/color"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
)

// The timeline benchmark disturbs a cluster under load: leadership is transferred, the leader is
// killed, and many keys expire at once. The nodes also take snapshots and compact their stores.
// This file reports how each such event changed the latency.

// beforeEvent is the time before an event with which its latency is compared.
const beforeEvent = 5 * time.Second

// eventRow says how an event changed the latency of one kind of work. Operations count by
// when they were due.
type eventRow struct {
	Event   string  `json:"event"`
	Work    string  `json:"work"`
	At      float64 `json:"at_seconds"` // of the first one, if there are several
	Times   int     `json:"times"`
	Seconds float64 `json:"seconds"` // total
	// Before is the p99 of the five seconds before the event. For snapshots and
	// compactions, it is that of all intervals without an event.
	Before   float64 `json:"p99_before_ms"`
	During   float64 `json:"p99_during_ms"`
	Worst    float64 `json:"max_during_ms"`
	Failures int64   `json:"failures_of_whole_run"`
}

// groupEvents puts all snapshots into one group, and all compactions. Any other event has a group
// of its own.
func groupEvents(events []event) [][]event {
	kind := func(e event) string {
		for _, prefix := range []string{snapshotOf, compactionOf} {
			if strings.HasPrefix(e.name, prefix) {
				return prefix
			}
		}
		return e.name
	}
	events = slices.Clone(events)
	slices.SortStableFunc(events, func(a, b event) int { return cmp.Compare(a.from, b.from) })
	var groups [][]event
	for _, e := range events {
		i := slices.IndexFunc(groups, func(g []event) bool { return kind(g[0]) == kind(e) })
		if i < 0 {
			groups = append(groups, nil)
			i = len(groups) - 1
		}
		groups[i] = append(groups[i], e)
	}
	return groups
}

// within returns a function that reports whether an interval overlaps any of the events.
func within(events []event) func(from, to time.Duration) bool {
	return func(from, to time.Duration) bool {
		return slices.ContainsFunc(events, func(e event) bool { return e.from < to && from <= e.to })
	}
}

// rows returns a row for each group of events.
func rows(work string, i *intervals, events []event) []eventRow {
	var all []eventRow
	for _, g := range groupEvents(events) {
		row := eventRow{Event: g[0].name, Work: work, At: g[0].from.Seconds(), Times: len(g)}
		before := func(from, to time.Duration) bool { return from >= g[0].from-beforeEvent && to <= g[0].from }
		for prefix, name := range map[string]string{snapshotOf: "snapshot", compactionOf: "compaction"} {
			if strings.HasPrefix(row.Event, prefix) {
				row.Event = name
				before = func(from, to time.Duration) bool { return !within(events)(from, to) }
			}
		}
		for _, e := range g {
			row.Seconds += (e.to - e.from).Seconds()
		}
		during := i.merge(within(g))
		row.Before = float64(i.merge(before).ValueAtQuantile(99)) / 1000
		row.During, row.Worst = float64(during.ValueAtQuantile(99))/1000, float64(during.Max())/1000
		for _, n := range i.failures {
			row.Failures += n
		}
		all = append(all, row)
	}
	return all
}

// report prints a row for each event and draws the plot.
func (r *timelineRun) report(w io.Writer) error {
	all := slices.Concat(rows(workNew, r.created, r.events), rows(workReplay, r.replays, r.events))
	slices.SortStableFunc(all, func(a, b eventRow) int { return cmp.Compare(a.At, b.At) })
	var err error
	if r.JSON {
		for _, row := range all {
			err = cmp.Or(err, json.NewEncoder(w).Encode(row))
		}
	} else {
		err = writeEventTable(w, all)
	}
	for i, work := range []string{workNew, workReplay} {
		fmt.Fprintf(r.progress, "%s: %d done, failures %s\n", work, r.tallies[i].operations, formatFailures(r.tallies[i].failures))
	}
	if err != nil {
		return fmt.Errorf("print result: %w", err)
	}
	if r.Plot == "" {
		return nil
	}
	return writeFile(r.Plot, r.plotTo)
}

func writeEventTable(w io.Writer, all []eventRow) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "at s\tevent\ttimes\ts\twork\tp99 before ms\tp99 during ms\tmax ms")
	for _, r := range all {
		fmt.Fprintf(t, "%.1f\t%s\t%d\t%.2f\t%s\t%.2f\t%.2f\t%.2f\n", r.At, r.Event, r.Times, r.Seconds, r.Work, r.Before, r.During, r.Worst)
	}
	return t.Flush()
}

// plotTo draws the latency over time as a PNG. Events are coloured bands.
func (r *timelineRun) plotTo(w io.Writer) error {
	var panels [][]*plot.Plot
	for _, work := range []struct {
		name string
		of   *intervals
	}{{"new keys, ms", r.created}, {"replays, ms", r.replays}} {
		p, err := panel(work.name, false,
			curve{"max", red, work.of.quantiles(100)}, curve{"p99", orange, work.of.quantiles(99)},
			curve{"median", blue, work.of.quantiles(50)})
		if err != nil {
			return err
		}
		p.Y.Scale, p.Y.Tick.Marker, p.Y.Min = plot.LogScale{}, plot.LogTicks{Prec: -1}, 0.01
		p.X.Min, p.X.Max = 0, r.lasts().Seconds()
		p.Add(eventBands(r.events))
		panels = append(panels, []*plot.Plot{p})
	}
	panels[len(panels)-1][0].X.Label.Text = "seconds; grey: leader or expiry, blue: snapshot, green: compaction"
	return writePanels(w, panels)
}

// eventBands draws events in a plot.
type eventBands []event

// Plot implements plot.Plotter.
func (b eventBands) Plot(c draw.Canvas, p *plot.Plot) {
	x, _ := p.Transforms(&c)
	for _, e := range b {
		colour := color.NRGBA{0x40, 0x40, 0x40, 0x40}
		switch {
		case strings.HasPrefix(e.name, snapshotOf):
			colour = color.NRGBA{0x20, 0x50, 0xc0, 0x40}
		case strings.HasPrefix(e.name, compactionOf):
			colour = color.NRGBA{0x20, 0xa0, 0x40, 0x28}
		}
		left := min(max(x(e.from.Seconds()), c.Min.X), c.Max.X)
		right := min(max(x(e.to.Seconds()), left+vg.Points(1)), c.Max.X)
		c.FillPolygon(colour, []vg.Point{{X: left, Y: c.Min.Y}, {X: right, Y: c.Min.Y}, {X: right, Y: c.Max.Y}, {X: left, Y: c.Max.Y}})
	}
}
