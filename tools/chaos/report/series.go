package report

import (
	"slices"
	"time"

	"gonum.org/v1/plot/plotter"

	"github.com/onced/onced/tools/chaos/check"
	"github.com/onced/onced/tools/chaos/history"
)

// maxSlots bounds the time slots in a chart.
const maxSlots = 600

// series is the calls of the test's own clients, in time slots of equal length.
type series struct {
	slot                history.Nano     // the length of a slot
	end                 history.Nano     // of the run
	responses, failures []float64        // per second, in each slot
	latencies           [][]history.Nano // of the successes in each slot
}

func seriesOf(h *history.History) *series {
	s := &series{slot: history.Span(time.Second / 2)}
	for _, c := range h.Calls {
		s.end = max(s.end, c.Begin, c.GaveUp)
		if c.End != history.Never {
			s.end = max(s.end, c.End)
		}
	}
	if h.End != nil {
		s.end = max(s.end, h.End.At)
	}
	if s.end/s.slot > maxSlots {
		s.slot = s.end / maxSlots
	}
	n := int(s.end/s.slot) + 1
	s.responses, s.failures, s.latencies = make([]float64, n), make([]float64, n), make([][]history.Nano, n)
	perSecond := float64(time.Second) / float64(s.slot)
	for _, c := range h.Calls {
		switch {
		case c.Library: // it has a chart of its own
		case c.Response == nil:
			s.failures[c.Begin/s.slot] += perSecond
		case !check.Succeeded(c):
			s.failures[c.End/s.slot] += perSecond
		default:
			s.responses[c.End/s.slot] += perSecond
			s.latencies[c.End/s.slot] = append(s.latencies[c.End/s.slot], c.End-c.Begin)
		}
	}
	return s
}

// points returns a value for each slot. Its x is the middle of the slot, in seconds.
func (s *series) points(value func(i int) float64) plotter.XYs {
	xys := make(plotter.XYs, len(s.responses))
	for i := range xys {
		xys[i].X = (time.Duration(s.slot) * time.Duration(2*i+1) / 2).Seconds()
		xys[i].Y = value(i)
	}
	return xys
}

// quantile returns a quantile of the latencies in a slot, in milliseconds.
func (s *series) quantile(q float64) func(int) float64 {
	return func(i int) float64 {
		all := s.latencies[i]
		if len(all) == 0 {
			return 0
		}
		slices.Sort(all)
		return float64(all[int(q*float64(len(all)-1))]) / 1e6
	}
}
