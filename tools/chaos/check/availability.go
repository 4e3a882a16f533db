package check

import (
	"slices"
	"time"

	"github.com/onced/onced/tools/chaos/history"
)

// Availability says how long no client at any node had a success, as Succeeded defines it.
type Availability struct {
	Longest Gap
	// PerFault has the longest gap of each fault, in the order of the history.
	PerFault []Gap
}

// Gap is a time without a success.
type Gap struct{ Begin, End history.Nano }

// Length returns the duration of the gap.
func (g Gap) Length() history.Nano { return g.End - g.Begin }

// aftermath is how long after its end a fault still counts as the cause of a gap, unless the next
// fault begins earlier.
const aftermath = history.Nano(3 * time.Second)

// Succeeded reports whether the cluster served a call. A refusal such as 409 counts as served. So
// does a 5xx that the gateway passes on from the service behind it: that has no problem type.
func Succeeded(c *history.Call) bool {
	if c.Response == nil || c.Is("unavailable") || c.Is("internal") || c.Is("overloaded") {
		return false
	}
	return c.Response.Status < 500 || c.Kind == history.Gateway && c.Response.Problem == ""
}

// availability finds the gaps between successes, from the start of the run until the load ended.
func availability(h *history.History) Availability {
	end := h.Run.Load
	if h.End != nil {
		end = h.End.LoadEnded
	}
	var successes []history.Nano
	for _, c := range h.Calls {
		if !c.Final && Succeeded(c) && c.End <= end { // a Final call was sent after the load
			successes = append(successes, c.End)
		}
	}
	slices.Sort(successes)
	var gaps []Gap
	last := history.Nano(0)
	for _, at := range append(successes, end) {
		gaps = append(gaps, Gap{last, at})
		last = at
	}
	result := Availability{Longest: longest(gaps, 0, end, end)}
	for _, f := range h.Faults {
		next := end
		for _, other := range h.Faults {
			if other != f && other.Begin >= f.End {
				next = min(next, other.Begin)
			}
		}
		result.PerFault = append(result.PerFault, longest(gaps, f.Begin, endOf(f.End, aftermath), next))
	}
	return result
}

// longest returns the longest gap that overlaps the time between from and to. No time after cutoff
// counts: if the last success is at 4.99 s, and the next fault begins at 5 s, the earlier fault gets 10 ms.
func longest(gaps []Gap, from, to, cutoff history.Nano) (found Gap) {
	for _, gap := range gaps {
		gap.End = min(gap.End, cutoff)
		if gap.End >= from && gap.Begin <= to && gap.Length() > found.Length() {
			found = gap
		}
	}
	return found
}
