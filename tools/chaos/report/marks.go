package report

import (
	"image/color"
	"slices"
	"strings"
	"time"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"

	"github.com/onced/onced/tools/chaos/history"
)

// This file draws what a chart shows besides its values: faults, phases and leaders.

// bands draws the faults.
type bands struct{ faults []*history.Fault }

// Plot implements plot.Plotter.
func (b bands) Plot(c draw.Canvas, p *plot.Plot) {
	for _, f := range b.faults {
		fill(c, p, f.Begin, f.End, bandColour, c.Min.Y, c.Max.Y)
	}
}

// faultNames writes a label such as "kill" and "n1" above the band of each measured failover. A label
// that would overlap the previous one is left out.
type faultNames []*history.Fault

// Plot implements plot.Plotter.
func (all faultNames) Plot(c draw.Canvas, p *plot.Plot) {
	toX, _ := p.Transforms(&c)
	style := p.X.Tick.Label
	style.Color, style.Font.Size, style.XAlign, style.YAlign = textColour, 11, draw.XCenter, draw.YBottom
	var taken vg.Length // the labels to the left end here
	for _, f := range all {
		verb, _, _ := strings.Cut(f.Kind, "-")
		label := verb + "\n" + strings.Join(f.Nodes, ", ")
		middle, half := toX(time.Duration(f.Begin+f.End).Seconds()/2), style.Width(label)/2
		if f.Failover > 0 && middle-half >= taken {
			c.FillText(style, vg.Point{X: middle, Y: c.Max.Y + vg.Points(4)}, label)
			taken = middle + half + vg.Points(3)
		}
	}
}

// phaseBorders draws a dashed line between two phases.
type phaseBorders []phase

// Plot implements plot.Plotter.
func (all phaseBorders) Plot(c draw.Canvas, p *plot.Plot) {
	toX, _ := p.Transforms(&c)
	dashed := draw.LineStyle{Color: softColour, Width: vg.Points(1), Dashes: []vg.Length{4, 3}}
	for _, phase := range all {
		if x := toX(time.Duration(phase.Begin).Seconds()); phase.Begin > 0 {
			c.StrokeLine2(dashed, x, c.Min.Y, x, c.Max.Y)
		}
	}
}

// phaseNames writes the name of each phase above a panel. A short phase has no room for its name, except
// the last one, whose name extends to the left.
type phaseNames []phase

// Plot implements plot.Plotter.
func (all phaseNames) Plot(c draw.Canvas, p *plot.Plot) {
	toX, _ := p.Transforms(&c)
	style := p.X.Tick.Label
	style.XAlign, style.YAlign = draw.XLeft, draw.YBottom
	taken := c.Max.X // the names to the right begin here
	for i, phase := range slices.Backward(all) {
		left, right := toX(time.Duration(phase.Begin).Seconds()), toX(time.Duration(phase.End).Seconds())
		width := style.Width(phase.Name + "   ")
		if x := min((left+right-width)/2, taken-width); x >= left || i == len(all)-1 {
			c.FillText(style, vg.Point{X: x, Y: c.Max.Y + vg.Points(6)}, phase.Name)
			taken = x
		}
	}
}

// leaders draws a strip in the colour of the leader, along the time axis.
type leaders struct {
	h   *history.History
	end history.Nano
}

// Plot implements plot.Plotter.
func (l leaders) Plot(c draw.Canvas, p *plot.Plot) {
	for i, leader := range l.h.Leaders {
		until := l.end
		if i+1 < len(l.h.Leaders) {
			until = l.h.Leaders[i+1].At
		}
		fill(c, p, leader.At, until, colourOf(l.h, leader.Node), c.Min.Y-vg.Points(6), c.Min.Y-vg.Points(1))
	}
}

// fill draws a rectangle between two times and two heights, at least half a point wide.
func fill(c draw.Canvas, p *plot.Plot, from, to history.Nano, colour color.Color, low, high vg.Length) {
	toX, _ := p.Transforms(&c)
	xOf := func(n history.Nano) vg.Length {
		return min(max(toX(time.Duration(n).Seconds()), c.Min.X), c.Max.X)
	}
	left, right := xOf(from), xOf(to)
	right = max(right, left+vg.Points(0.5))
	c.FillPolygon(colour, []vg.Point{{X: left, Y: low}, {X: right, Y: low}, {X: right, Y: high}, {X: left, Y: high}})
}
