package report

import (
	"fmt"
	"image/color"
	"slices"

	"github.com/onced/onced/tools/chaos/history"
)

// colour is a variable of page.css, with its value in light mode. The plotting library draws with that
// value, and the page puts the variable in its place, so that the charts follow dark mode too.
type colour struct {
	Variable string
	light    uint32 // 0xRRGGBB
}

var (
	textColour = colour{"text", 0x15181d}
	softColour = colour{"soft", 0x5c626c}
	lineColour = colour{"line", 0xdcdad3}
	bandColour = colour{"band", 0xebe9e3}
	goodColour = colour{"good", 0x0b7354}
	badColour  = colour{"bad", 0xbd321d}
	waitColour = colour{"wait", 0x855600}

	// nodeColours are the colours of the leaders, by the position of the node.
	nodeColours = []colour{
		{"node0", 0x1d9a76}, {"node1", 0x2f6fc4}, {"node2", 0xe0a02a}, {"node3", 0xb4569b}, {"node4", 0x63b4d8}, {"node5", 0x8d6b48}, {"node6", 0x8a93a0},
	}
	allColours = append([]colour{textColour, softColour, lineColour, bandColour, goodColour, badColour, waitColour}, nodeColours...)
)

// RGBA implements color.Color.
func (c colour) RGBA() (r, g, b, a uint32) {
	return color.RGBA{uint8(c.light >> 16), uint8(c.light >> 8), uint8(c.light), 0xff}.RGBA()
}

// hex returns the colour as the plotting library writes it into an SVG.
func (c colour) hex() string { return fmt.Sprintf("#%06X", c.light) }

func colourOf(h *history.History, node string) colour {
	if i := slices.Index(h.Run.Nodes, node); i >= 0 {
		return nodeColours[i%len(nodeColours)]
	}
	return lineColour // there is no leader
}
