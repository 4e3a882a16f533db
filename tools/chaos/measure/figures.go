// Package measure measures how a cluster behaves under a fault: how long clients have no
// success and which failures they see, and what a power cut destroys.
// It does not check whether responses are correct.
package measure

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
)

// Span is a duration. In JSON it is text, such as "412ms".
type Span time.Duration

func (s Span) String() string { return time.Duration(s).Round(time.Millisecond).String() }

// MarshalText rounds to milliseconds.
func (s Span) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// Figure summarizes repeated measurements of a duration.
type Figure struct {
	Times  int  `json:"times"`
	Median Span `json:"median"`
	P90    Span `json:"p90"`
	Worst  Span `json:"worst"`
}

// Summarize returns the median, 90th percentile and maximum of times. Each is one of the measured
// values (nearest rank). Without times, all are 0.
func Summarize(times []time.Duration) Figure {
	if len(times) == 0 {
		return Figure{}
	}
	sorted := slices.Sorted(slices.Values(times))
	rank := func(share float64) Span {
		return Span(sorted[max(0, int(math.Ceil(share*float64(len(sorted))))-1)])
	}
	return Figure{len(sorted), rank(0.5), rank(0.9), rank(1)}
}

// call is one call of a client. Times count from the start of the load.
type call struct {
	client    int
	due, done time.Duration // when it should have been sent, and when its response came or it failed
	failure   string        // empty for a success
}

// window is a stretch of time, counted from the start of the load.
type window struct{ begin, end time.Duration }

// longestGap returns the longest time between two consecutive successes that overlaps w.
// Calls may be in any order. Time before the first success and after the last one does
// not count.
func longestGap(calls []call, w window) (longest time.Duration) {
	var moments []time.Duration
	for _, c := range calls {
		if c.failure == "" {
			moments = append(moments, c.done)
		}
	}
	slices.Sort(moments)
	for i := 1; i < len(moments); i++ {
		if from, to := moments[i-1], moments[i]; to >= w.begin && from <= w.end {
			longest = max(longest, to-from)
		}
	}
	return longest
}

// waits returns how long calls took that were due or in flight in w. Each counts from
// when it was due.
func waits(calls []call, w window) (all []time.Duration) {
	for _, c := range calls {
		if c.due <= w.end && c.done >= w.begin {
			all = append(all, c.done-c.due)
		}
	}
	return all
}

// Failures counts failed calls by their cause.
type Failures map[string]int

// countCalls returns the number of calls that ended in w, and the failures among them.
func countCalls(calls []call, w window) (made int, f Failures) {
	f = Failures{}
	for _, c := range calls {
		if c.done < w.begin || c.done > w.end {
			continue
		}
		made++
		if c.failure != "" {
			f[c.failure]++
		}
	}
	return made, f
}

func (f Failures) add(others Failures) {
	for what, n := range others {
		f[what] += n
	}
}

// Total returns the sum of all counts.
func (f Failures) Total() (n int) {
	for _, count := range f {
		n += count
	}
	return n
}

// String returns the total and the causes, the most frequent first.
func (f Failures) String() string {
	causes := slices.Collect(maps.Keys(f))
	slices.SortFunc(causes, func(a, b string) int { return cmp.Or(cmp.Compare(f[b], f[a]), strings.Compare(a, b)) })
	for i, cause := range causes {
		causes[i] = fmt.Sprintf("%d %s", f[cause], cause)
	}
	if len(causes) == 0 {
		return "0"
	}
	return fmt.Sprintf("%d (%s)", f.Total(), strings.Join(causes, ", "))
}

// table writes rows in aligned columns.
func table(to io.Writer, heading []string, rows [][]string) error {
	w := tabwriter.NewWriter(to, 0, 0, 2, ' ', 0)
	for _, row := range append([][]string{heading}, rows...) {
		fmt.Fprintln(w, strings.Join(row, "\t"))
	}
	if err := w.Flush(); err != nil {
		return fmt.Errorf("write table: %w", err)
	}
	return nil
}

// Result is the result of a measurement.
type Result interface {
	// Print writes it as text.
	Print(io.Writer) error
}

// Write writes a result as text or as JSON.
func Write(to io.Writer, r Result, asJSON bool) error {
	if !asJSON {
		return r.Print(to)
	}
	e := json.NewEncoder(to)
	e.SetIndent("", "  ")
	if err := e.Encode(r); err != nil {
		return fmt.Errorf("write result: %w", err)
	}
	return nil
}
