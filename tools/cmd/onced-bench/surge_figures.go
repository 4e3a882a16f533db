// This file computes the figures of `onced-bench surge` from what became of each caller, and prints them.

package main

import (
	"fmt"
	"io"
	"strings"
	"time"
)

const (
	promptLimit = time.Second            // service is normal while 90 % of the callers are served so soon
	calmPeriod  = 3 * time.Second        // for how long it must be normal at the end, to count as recovered
	maxLate     = 250 * time.Millisecond // if over 1 % of the callers begin later, this program was the bottleneck
)

// surgeFigures is one row of the table.
type surgeFigures struct {
	system    string
	capacity  float64 // creates per second
	goodput   float64 // as a part of the capacity
	recovered bool
	recovery  time.Duration // from the end of the surge until service was normal, or until the load ended
	elections uint64
	doubts    []string // why the figures may say more about the machine than about the system
}

// figures returns all that the callers know.
func (p *surgePlan) figures(capacity float64, all []arrival) surgeFigures {
	f := surgeFigures{capacity: capacity}
	surgeEnd := p.Warmup + p.Duration
	served, late := 0, 0
	for _, a := range all {
		if a.served && a.servedAt >= surgeEnd-p.Duration/2 && a.servedAt < surgeEnd {
			served++
		}
		if a.late > maxLate {
			late++
		}
	}
	f.goodput = float64(served) / (p.Duration / 2).Seconds() / capacity
	for at := time.Duration(0); at < p.After; at += time.Second {
		if !isNormal(all, surgeEnd+at, surgeEnd+at+time.Second) {
			f.recovery = at + time.Second
		}
	}
	if f.recovered = f.recovery <= p.After-calmPeriod; !f.recovered {
		f.recovery = p.After
	}
	if !isNormal(all, 0, p.Warmup-promptLimit) {
		f.doubts = append(f.doubts, "service was not normal before the surge")
	}
	if late > len(all)/100 {
		f.doubts = append(f.doubts, fmt.Sprintf("%d of %d callers began more than %v late", late, len(all), maxLate))
	}
	return f
}

// isNormal reports whether 90 % of the callers that arrived between from and to were served within promptLimit.
func isNormal(all []arrival, from, to time.Duration) bool {
	arrived, prompt := 0, 0
	for _, a := range all {
		if a.due >= from && a.due < to {
			if arrived++; a.served && a.servedAt-a.due < promptLimit {
				prompt++
			}
		}
	}
	return 10*prompt >= 9*arrived
}

const surgeLegend = `
capacity/s    creates per second from 256 callers in a closed loop (with --batch, at least 16), under the CPU limit
goodput       creates that succeeded for their callers in the second half of the surge, as a part of the capacity
normal after  time from the end of the surge until, in every second, 90 % of the new callers are served within 1 s
elections     new Raft terms since the capacity was measured
`

func printSurges(w io.Writer, rows []surgeFigures) error {
	if len(rows) == 0 {
		return nil
	}
	const format = "%-6s %11s %8s %16s %10v\n"
	var table, doubts strings.Builder
	fmt.Fprintf(&table, format, "system", "capacity/s", "goodput", "normal after", "elections")
	for _, r := range rows {
		recovery := fmt.Sprintf("%.0f s", r.recovery.Seconds())
		if !r.recovered {
			recovery = "not in " + recovery
		}
		fmt.Fprintf(&table, format, r.system, fmt.Sprintf("%.0f", r.capacity), fmt.Sprintf("%.0f %%", 100*r.goodput), recovery, r.elections)
		for _, doubt := range r.doubts {
			fmt.Fprintf(&doubts, "\nWarning: %s: %s. Measure again on an idle machine.\n", r.system, doubt)
		}
	}
	_, err := io.WriteString(w, table.String()+surgeLegend+doubts.String())
	return err
}
