package standings

import (
	"encoding/csv"
	"errors"
	"fmt"
	"html"
	"io"
	"slices"
	"strings"
	"time"
)

// Failover is how long writes were unavailable in one system during one kind of fault.
type Failover struct {
	Fault, System string // Fault completes "When …"
	Median, Worst time.Duration
	// Limit is when the benchmark ends the fault. A time that reaches it shows no failover, only a lower bound.
	Limit time.Duration
}

var failoverColumns = []string{"fault", "system", "median", "worst", "limit"}

// WriteFailovers writes a line of CSV for each.
func WriteFailovers(w io.Writer, all []Failover) error {
	lines := [][]string{failoverColumns}
	for _, f := range all {
		lines = append(lines, []string{f.Fault, f.System, f.Median.String(), f.Worst.String(), f.Limit.String()})
	}
	return csv.NewWriter(w).WriteAll(lines)
}

// ReadFailovers reads what WriteFailovers has written.
func ReadFailovers(r io.Reader) (all []Failover, _ error) {
	lines, err := csv.NewReader(r).ReadAll()
	if err != nil {
		return nil, err
	}
	if len(lines) < 2 || !slices.Equal(lines[0], failoverColumns) {
		return nil, fmt.Errorf("it needs the heading %s, and a line after it", strings.Join(failoverColumns, ","))
	}
	for i, line := range lines[1:] {
		median, errMedian := time.ParseDuration(line[2])
		worst, errWorst := time.ParseDuration(line[3])
		limit, errLimit := time.ParseDuration(line[4])
		if err := errors.Join(errMedian, errWorst, errLimit); err != nil {
			return nil, fmt.Errorf("line %d: %w", i+2, err)
		}
		all = append(all, Failover{line[0], line[1], median, worst, limit})
	}
	return all, nil
}

// The layout of the chart, in pixels.
const (
	chartWidth = 640
	rowHeight  = 22
	barsLeft   = 90
	longestBar = 360
)

// WriteFailoverChart writes an SVG with a bar for each median, and a paler one for the worst time. All bars
// have the same linear scale. The chart has its own background, so that it suits light and dark pages.
func WriteFailoverChart(w io.Writer, all []Failover) error {
	longest := time.Millisecond
	for _, f := range all {
		longest = max(longest, f.Worst, f.Median)
	}
	length := func(d time.Duration) float64 { return max(1, longestBar*float64(d)/float64(longest)) }
	var body strings.Builder
	y := 0
	for i, f := range all {
		if i == 0 || f.Fault != all[i-1].Fault {
			y += rowHeight * 3 / 2
			fmt.Fprintf(&body, "<text x='12' y='%d' font-weight='bold'>Failover time when %s</text>\n", y-6, html.EscapeString(f.Fault))
		}
		colour := "#8c959f"
		if strings.HasPrefix(f.System, all[0].System) { // onced and onced-http
			colour = "#0072b2"
		}
		fmt.Fprintf(&body, "<text x='12' y='%d'>%s</text>\n", y+15, html.EscapeString(f.System))
		fmt.Fprintf(&body, "<rect x='%d' y='%d' width='%.1f' height='14' fill='%s' opacity='0.3'/>\n", barsLeft, y+4, length(f.Worst), colour)
		fmt.Fprintf(&body, "<rect x='%d' y='%d' width='%.1f' height='14' fill='%s'/>\n", barsLeft, y+4, length(f.Median), colour)
		fmt.Fprintf(&body, "<text x='%.1f' y='%d'>%s (worst: %s)</text>\n", barsLeft+length(f.Worst)+6, y+15, f.brief(f.Median), f.brief(f.Worst))
		y += rowHeight
	}
	_, err := fmt.Fprintf(w, `<svg xmlns='http://www.w3.org/2000/svg' width='%[1]d' height='%[2]d' viewBox='0 0 %[1]d %[2]d' role='img' font-family='sans-serif' font-size='13' fill='#1f2328'>
<title>Median and worst failover time of each system</title>
<rect width='100%%' height='100%%' rx='6' fill='#fff'/>
%[3]s</svg>
`, chartWidth, y+rowHeight/2, &body)
	return err
}

// brief formats a failover time as "34 ms", "1.2 s" or "over 22 s".
func (f Failover) brief(d time.Duration) string {
	if d >= f.Limit {
		return fmt.Sprintf("over %d s", f.Limit/time.Second)
	}
	if d = d.Round(time.Millisecond); d < time.Second {
		return fmt.Sprintf("%d ms", d.Milliseconds())
	}
	return fmt.Sprintf("%.1f s", d.Seconds())
}
