package main

import (
	"fmt"
	"image/color"
	"io"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
	"gonum.org/v1/plot/vg/vgimg"
)

var (
	blue   = color.RGBA{0x1f, 0x4e, 0x8c, 0xff}
	green  = color.RGBA{0x2e, 0x7d, 0x32, 0xff}
	red    = color.RGBA{0xc6, 0x28, 0x28, 0xff}
	orange = color.RGBA{0xe0, 0x7b, 0x00, 0xff}
)

// curve is a line in a plot.
type curve struct {
	name   string
	colour color.Color
	points plotter.XYs
}

// plotScale draws throughput, latency, memory and restart times over the number of keys.
func plotScale(w io.Writer, levels []scaleLevel) error {
	curveOf := func(name string, colour color.Color, value func(scaleLevel) float64) curve {
		c := curve{name: name, colour: colour}
		for _, l := range levels {
			c.points = append(c.points, plotter.XY{X: float64(l.Keys), Y: value(l)})
		}
		return c
	}
	var panels [][]*plot.Plot
	for _, spec := range []struct {
		label  string
		curves []curve
	}{
		{"operations/s", []curve{
			curveOf("new keys", blue, func(l scaleLevel) float64 { return l.New.PerSecond }),
			curveOf("replays of the newest", orange, func(l scaleLevel) float64 { return l.Newest.PerSecond }),
			curveOf("replays of any key", green, func(l scaleLevel) float64 { return l.Replays.PerSecond })}},
		{"p99, ms", []curve{
			curveOf("new keys", blue, func(l scaleLevel) float64 { return l.New.P99 }),
			curveOf("replays of the newest", orange, func(l scaleLevel) float64 { return l.Newest.P99 }),
			curveOf("replays of any key", green, func(l scaleLevel) float64 { return l.Replays.P99 })}},
		{"resident, MiB", []curve{
			curveOf("all", blue, func(l scaleLevel) float64 { return l.ResidentMiB }),
			curveOf("anonymous", orange, func(l scaleLevel) float64 { return l.AnonymousMiB })}},
		{"to ready, s", []curve{
			curveOf("restart", blue, func(l scaleLevel) float64 { return l.RestartSeconds }),
			curveOf("after kill -9", red, func(l scaleLevel) float64 { return l.KilledSeconds })}},
	} {
		drawn, err := panel(spec.label, spec.curves...)
		if err != nil {
			return err
		}
		if len(levels) > 1 {
			drawn.X.Scale, drawn.X.Tick.Marker = plot.LogScale{}, plot.LogTicks{Prec: -1}
		}
		panels = append(panels, []*plot.Plot{drawn})
	}
	panels[len(panels)-1][0].X.Label.Text = "keys stored"
	return writePanels(w, panels)
}

// panel returns a plot of curves.
func panel(label string, curves ...curve) (*plot.Plot, error) {
	p := plot.New()
	p.Y.Label.Text = label
	p.Legend.Top = true
	p.Add(plotter.NewGrid())
	for _, c := range curves {
		line, points, err := plotter.NewLinePoints(c.points)
		if err != nil {
			return nil, fmt.Errorf("plot %s: %w", label, err)
		}
		line.Color, line.Width, points.Color = c.colour, vg.Points(1), c.colour
		p.Add(line, points)
		p.Legend.Add(c.name, line)
	}
	p.Y.Min = 0
	p.Y.Max = max(p.Y.Max, 1)
	return p, nil
}

// writePanels writes the plots as one PNG, one below the other.
func writePanels(w io.Writer, panels [][]*plot.Plot) error {
	img := vgimg.New(11*vg.Inch, vg.Length(len(panels))*2.2*vg.Inch)
	tiles := draw.Tiles{Rows: len(panels), Cols: 1, PadY: vg.Points(8), PadTop: vg.Points(6), PadBottom: vg.Points(4), PadLeft: vg.Points(4), PadRight: vg.Points(10)}
	for i, canvas := range plot.Align(panels, tiles, draw.New(img)) {
		panels[i][0].Draw(canvas[0])
	}
	if _, err := (vgimg.PngCanvas{Canvas: img}).WriteTo(w); err != nil {
		return fmt.Errorf("write plot: %w", err)
	}
	return nil
}
