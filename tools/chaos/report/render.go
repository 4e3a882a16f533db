package report

import (
	"bytes"
	"fmt"
	"html"
	"html/template"
	"os"
	"regexp"
	"strings"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
	"gonum.org/v1/plot/vg/vgimg"
	"gonum.org/v1/plot/vg/vgsvg"
)

// This file turns charts into SVG for the page, and into a PNG.

// figure is a chart on the page. An SVG shrinks with its text, so each chart is drawn in two widths,
// and page.css shows the one that suits the screen.
type figure struct {
	Title        string
	Legend       []legendEntry
	Wide, Narrow template.HTML
}

const wide, narrow vg.Length = 1000, 360

func figureOf(c *chart) (f figure, err error) {
	f = figure{Title: c.title, Legend: c.legend}
	if f.Wide, err = c.svg("wide", wide); err == nil {
		f.Narrow, err = c.svg("narrow", narrow)
	}
	return f, err
}

// fontOfSVG matches what the plotting library says about a text's font, apart from the size.
var fontOfSVG = regexp.MustCompile(`font-(family|variant|weight|style):[^;"]*;`)

// svg returns the chart as an element of the page, with the page's colours and font.
func (c *chart) svg(class string, width vg.Length) (template.HTML, error) {
	canvas := vgsvg.New(width, c.above+c.height)
	if err := c.drawOn(draw.New(canvas)); err != nil {
		return "", err
	}
	var document strings.Builder
	if _, err := canvas.WriteTo(&document); err != nil {
		return "", fmt.Errorf("write chart: %w", err)
	}
	var variables []string
	for _, colour := range allColours {
		variables = append(variables, ":"+colour.hex(), ":var(--"+colour.Variable+")")
	}
	_, content, _ := strings.Cut(document.String(), "<g ") // what comes before is for a file of its own
	content = strings.NewReplacer(variables...).Replace(fontOfSVG.ReplaceAllString(content, ""))
	// The plotting library has escaped the texts, such as the names of nodes.
	return template.HTML(fmt.Sprintf(`<svg class="%s" viewBox="0 0 %v %v" role="img" aria-label="%s over time"><g %s`,
		class, width, c.above+c.height, html.EscapeString(c.title), content)), nil
}

// writePicture writes all charts into one PNG, each below a line with its title and legend.
func writePicture(name string, charts []*chart) error {
	const titleHeight, margin vg.Length = 30, 12
	height := margin
	for _, c := range charts {
		height += titleHeight + c.above + c.height
	}
	picture := vgimg.New(wide, height)
	rest := draw.New(picture)
	for _, c := range charts {
		at := vg.Point{X: margin, Y: rest.Max.Y - titleHeight + 4}
		for _, e := range append([]legendEntry{{c.title, textColour}}, c.legend...) {
			style := draw.TextStyle{Color: e.Colour, Font: sansSerif, Handler: plot.DefaultTextHandler}
			rest.FillText(style, at, e.Name)
			at.X += style.Width(e.Name) + 2*margin
		}
		below := rest.Size().Y - titleHeight - c.above - c.height
		if err := c.drawOn(draw.Crop(rest, 0, 0, below, -titleHeight)); err != nil {
			return err
		}
		rest.Max.Y = rest.Min.Y + below
	}
	var file bytes.Buffer
	if _, err := (vgimg.PngCanvas{Canvas: picture}).WriteTo(&file); err != nil {
		return fmt.Errorf("write plot: %w", err)
	}
	if err := os.WriteFile(name, file.Bytes(), 0o600); err != nil {
		return fmt.Errorf("write plot: %w", err)
	}
	return nil
}
