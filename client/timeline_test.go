package client_test

import (
	"cmp"
	"flag"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

var timelines = flag.Int("timelines", 24, "how many seeds TestRandomTimelines plays")

// TestRandomTimelines checks the client's choice of a node. A seed always gives the same result. With -v, each
// prints how many calls failed, so that two versions of the library can be compared:
//
//	go test ./client -run RandomTimelines -timelines 400 -v
func TestRandomTimelines(t *testing.T) {
	t.Parallel()
	for seed := range *timelines {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			tl := newTimeline(seed)
			synctest.Test(t, tl.play)
			failed, story := 0, ""
			for _, p := range tl.phases {
				for _, property := range []func(*phase) error{equalNodesGetEqualShares, aHealthyClusterFailsNoCall,
					badNodesAreAvoided, callsSucceedSoonAfterAQuorumWorks, patientCallsSucceed} {
					if err := property(p); err != nil {
						t.Errorf("%v: %v", p, err)
					}
				}
				n := p.count(func(c *plannedCall) bool { return c.failed })
				failed += n
				story += fmt.Sprintf("\n%v: %d of %d", p, n, len(p.calls))
			}
			t.Logf("with deadlines of %v, %d calls failed:%s", tl.deadlines, failed, story)
		})
	}
}

// In a rush, each node of a healthy cluster gets its share of every 100 calls, give or take 3, though some calls are slow.
func equalNodesGetEqualShares(p *phase) error {
	if !p.fresh || !p.allHealthy() || p.pace != rush {
		return nil
	}
	for calls := range slices.Chunk(p.calls[:len(p.calls)-10], 100) { // the last ones may arrive in the next phase
		got := make([]int, len(p.nodes))
		for _, c := range calls {
			got[c.node]++
		}
		if slices.Max(got)-slices.Min(got) > 3 {
			return fmt.Errorf("from %v on, the nodes got %v calls", calls[0].at, got)
		}
	}
	return nil
}

// A healthy cluster fails no call that is not slow itself, even if its nodes are busy.
func aHealthyClusterFailsNoCall(p *phase) error {
	if n := p.count(p.lost); n > 0 && p.fresh && p.allHealthy() {
		return fmt.Errorf("%d calls failed", n)
	}
	return nil
}

// From 3 s after a minority of the nodes has gone bad, the calls that fail are at most a third of those nodes' share.
// A node that only lets reads wait would fail half of its share, if it kept it.
func badNodesAreAvoided(p *phase) error {
	bad := len(slices.DeleteFunc(slices.Clone(p.nodes), condition.healthy))
	counts := func(c *plannedCall) bool { return c.at > p.from+3*time.Second }
	calls, lost := p.count(counts), p.count(func(c *plannedCall) bool { return counts(c) && p.lost(c) })
	if p.fresh && p.quorumIs(condition.healthy) && calls >= 80 && lost > calls*bad/len(p.nodes)/3 {
		return fmt.Errorf("after the first 3 s, %d of %d calls failed", lost, calls)
	}
	return nil
}

// While a quorum is healthy, some call succeeds at least every 15 s, whatever happened before.
func callsSucceedSoonAfterAQuorumWorks(p *phase) error {
	if !p.quorumIs(condition.healthy) || p.pace == idle {
		return nil
	}
	last := p.from
	for _, c := range p.calls {
		if c.at-last > 15*time.Second {
			return fmt.Errorf("no call succeeded in the 15 s after %v", last)
		}
		if !c.failed {
			last = c.at
		}
	}
	return nil
}

// While a quorum is healthy, a call without a deadline succeeds, whatever happened before.
func patientCallsSucceed(p *phase) error {
	if n := p.count(func(c *plannedCall) bool { return c.deadline == 0 && p.lost(c) }); n > 0 && p.quorumIs(condition.healthy) {
		return fmt.Errorf("%d calls without a deadline failed", n)
	}
	return nil
}

// lost reports whether c has failed, and neither its own slowness nor the next phase can be the reason.
func (p *phase) lost(c *plannedCall) bool {
	return c.failed && !c.unlucky && c.at+cmp.Or(c.deadline, 30*time.Second) < p.till
}

func (p *phase) allHealthy() bool {
	return !slices.ContainsFunc(p.nodes, func(c condition) bool { return !c.healthy() })
}

func (p *phase) count(is func(*plannedCall) bool) (n int) {
	for _, c := range p.calls {
		if is(c) {
			n++
		}
	}
	return n
}
