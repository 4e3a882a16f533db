package report

import (
	"fmt"
	"image/color"
	"math"
	"slices"
	"strconv"
	"time"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/font"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"

	"github.com/onced/onced/tools/chaos/history"
)

// chart is one chart of the report. It shows values over time, with the faults as bands.
type chart struct {
	title  string
	unit   string // of the values, for the labels of the axis
	height vg.Length
	lines  []line
	legend []legendEntry
	marks  []plot.Plotter // drawn behind the lines
	above  vg.Length      // the room that the marks need above the chart
	end    history.Nano   // of the time axis
}

// line is a curve, or separate points if it has a shape.
type line struct {
	points plotter.XYs
	colour color.Color
	shape  draw.GlyphDrawer
}

type legendEntry struct {
	Name   string
	Colour colour
}

// chartsOf returns the charts of a run: that of the library's calls if there are any, and then the
// throughput, the latency and the failures of the test's own clients.
func chartsOf(h *history.History) []*chart {
	s, phases := seriesOf(h), phasesOf(h)
	throughput := &chart{
		title: "Responses per second", height: 130, above: 24, marks: []plot.Plotter{phaseNames(phases), leaders{h, s.end}},
		lines: []line{{points: s.points(func(i int) float64 { return s.responses[i] }), colour: textColour}},
	}
	for _, n := range h.Run.Nodes {
		throughput.legend = append(throughput.legend, legendEntry{n + " leads", colourOf(h, n)})
	}
	all := []*chart{throughput, {
		title: "Latency", unit: " ms", height: 110, above: 10, legend: []legendEntry{{"median", goodColour}, {"p99", waitColour}},
		lines: []line{{points: s.points(s.quantile(0.99)), colour: waitColour}, {points: s.points(s.quantile(0.5)), colour: goodColour}},
	}, {
		title: "Failed tries per second", height: 110, above: 10,
		lines: []line{{points: s.points(func(i int) float64 { return s.failures[i] }), colour: badColour}},
	}}
	for _, c := range all {
		c.end, c.marks = s.end, append(c.marks, phaseBorders(phases))
	}
	if slices.ContainsFunc(h.Calls, func(c *history.Call) bool { return c.Library }) {
		all = slices.Insert(all, 0, applicationChart(h))
	}
	// The first chart names the faults. Without an application, those names take the place of the phases'.
	if slices.ContainsFunc(h.Faults, func(f *history.Fault) bool { return f.Failover > 0 }) {
		first := all[0]
		first.marks = slices.DeleteFunc(first.marks, func(m plot.Plotter) bool { _, is := m.(phaseNames); return is })
		first.marks, first.above = append(first.marks, faultNames(h.Faults)), 36
	}
	for _, c := range all {
		c.marks = slices.Insert(c.marks, 0, plot.Plotter(bands{h.Faults}))
	}
	return all
}

// applicationChart has a point for each call of the library: when it began, and how long it took.
func applicationChart(h *history.History) *chart {
	succeeded, failed := line{colour: goodColour, shape: draw.CircleGlyph{}}, line{colour: badColour, shape: draw.CrossGlyph{}}
	var end history.Nano
	for _, c := range h.Calls {
		if !c.Library {
			continue
		}
		outcome := &failed
		if c.OK() {
			outcome = &succeeded
		}
		outcome.points = append(outcome.points, plotter.XY{X: time.Duration(c.Begin).Seconds(), Y: float64(c.LibraryTook()) / 1e6})
		end = max(end, c.Begin)
	}
	for _, f := range h.Faults {
		end = max(end, f.End)
	}
	return &chart{
		title: "Duration of each call", unit: " ms", height: 220, above: 10, end: end, lines: []line{succeeded, failed},
		legend: []legendEntry{{fmt.Sprint(len(succeeded.points), " succeeded"), goodColour}, {fmt.Sprint(len(failed.points), " failed"), badColour}},
	}
}

// The room to the left and right of a chart's values. It is the same for all charts, so their times line up.
const leftMargin, rightMargin vg.Length = 62, 12

// drawOn draws the chart without its title and legend.
func (c *chart) drawOn(canvas draw.Canvas) error {
	p := plot.New()
	p.BackgroundColor = nil
	p.Add(c.marks...)
	p.Add(&plotter.Grid{Horizontal: draw.LineStyle{Color: lineColour, Width: 1}})
	for _, l := range c.lines {
		curve, dots, err := plotter.NewLinePoints(l.points)
		if err != nil {
			return fmt.Errorf("plot %s: %w", c.title, err)
		}
		curve.Color, curve.Width = l.colour, 1.5
		dots.GlyphStyle = draw.GlyphStyle{Color: l.colour, Radius: 2, Shape: l.shape}
		if l.shape == nil {
			p.Add(curve)
		} else {
			p.Add(dots)
		}
	}
	seconds, highest := max(time.Duration(c.end).Seconds(), 1), max(p.Y.Max, 1)
	yStep := roundStep(highest / 4)
	p.X.Min, p.X.Max, p.Y.Min, p.Y.Max = 0, seconds, 0, math.Ceil(highest/yStep)*yStep
	p.X.Tick.Marker = ticks{roundStep(seconds * 80 / float64(canvas.Size().X)), " s"} // at least 80 points apart
	p.Y.Tick.Marker = ticks{yStep, c.unit}
	for _, axis := range []*plot.Axis{&p.X, &p.Y} {
		axis.Width, axis.Tick.Width, axis.Tick.Length, axis.Padding = 0, 0, 0, 8
		axis.Tick.Label.Color, axis.Tick.Label.Font = softColour, sansSerif
	}
	values := p.DataCanvas(canvas)
	p.Draw(draw.Crop(canvas, canvas.Min.X+leftMargin-values.Min.X, canvas.Max.X-rightMargin-values.Max.X, 2, -c.above))
	return nil
}

// sansSerif decides the layout. On the page, the text gets the page's own font.
var sansSerif = font.Font{Typeface: "Liberation", Variant: "Sans", Size: 12}

// roundStep returns the first of 1, 2, 5, 10, 20, 50 and so on that is not below least.
func roundStep(least float64) float64 {
	for power := 1.0; ; power *= 10 {
		for _, step := range []float64{power, 2 * power, 5 * power} {
			if step >= least {
				return step
			}
		}
	}
}

// ticks labels the multiples of a whole step, such as "200 ms".
type ticks struct {
	step float64
	unit string
}

// Ticks implements plot.Ticker.
func (t ticks) Ticks(_, highest float64) (all []plot.Tick) {
	for value := 0.0; value <= highest; value += t.step {
		all = append(all, plot.Tick{Value: value, Label: strconv.Itoa(int(value)) + t.unit})
	}
	return all
}
