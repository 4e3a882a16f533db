package gateway

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/onced/onced/cluster"
)

// A problem is a fault of a route that lasts until an operator corrects something, such as a
// caller-url that rejects every customer. The gateway logs it when it begins, and exports it as
// onced_gateway_problems. It also sends it with its regular report to the nodes, which show it in
// onced status and /ui/. Problems are kept in memory only: a restarted gateway finds them again.

// problems holds the current problems of all routes.
type problems struct {
	mu      sync.Mutex
	current map[problemID]cluster.RouteProblem
	changed chan struct{} // has a value if a problem began or ended since the last receive

	forgetAfter atomic.Int64 // refusalsForgotten. Tests shorten it
}

type problemID struct {
	route *route
	kind  string
}

// setProblem sets the problem of this kind that rt has now. An empty text clears it.
//
// kind is a constant, since it becomes a label of a metric. text says what goes wrong for customers
// and how to fix it, without a final period. Holders of a monitor token can read it, so it must not
// contain credentials or bodies. The report cuts it at cluster.MaxProblemText bytes.
func (g *Gateway) setProblem(rt *route, kind, text string) {
	p, id := &g.problems, problemID{rt, kind}
	p.mu.Lock()
	defer p.mu.Unlock()
	_, had := p.current[id]
	if delete(p.current, id); text != "" {
		p.current[id] = cluster.RouteProblem{Route: rt.Path, Kind: kind, Text: text}
	}
	if had == (text != "") {
		return
	}
	if gauge := g.met.problems.WithLabelValues(rt.Path, kind); had {
		gauge.Dec()
		g.log.Info("a route problem has cleared", "route", rt.Path, "kind", kind)
	} else {
		gauge.Inc()
		g.log.Warn(text, "route", rt.Path, "kind", kind)
	}
	select {
	case p.changed <- struct{}{}:
	default:
	}
}

// Problems returns the current problems of the routes, sorted and limited for a report to the nodes.
func (g *Gateway) Problems() []cluster.RouteProblem {
	g.problems.mu.Lock()
	defer g.problems.mu.Unlock()
	return cluster.LimitProblems(slices.SortedFunc(maps.Values(g.problems.current), func(a, b cluster.RouteProblem) int {
		return cmp.Or(cmp.Compare(a.Route, b.Route), cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Text, b.Text))
	}))
}

// ProblemsChanged returns a channel that gets a value when a problem begins or ends. It is for one
// receiver.
func (g *Gateway) ProblemsChanged() <-chan struct{} { return g.problems.changed }
