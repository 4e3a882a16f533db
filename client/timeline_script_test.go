package client_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// This file turns a seed into a timeline: what happens to the nodes, and which calls a program makes meanwhile.
// timeline_play_test.go plays it, and timeline_test.go judges the result.

// condition is how a node behaves during a phase.
type condition string

const (
	isWorking     condition = "working"
	isBusy        condition = "busy"    // it serves one call at a time, and an equal share takes 60% of its time
	isSlow        condition = "slow"    // each call takes slowness longer
	isLoading     condition = "loading" // it passes writes on to the leader, and lets reads wait, as when its disk hangs
	isPartitioned condition = "partitioned"
	isHung        condition = "hung"
	isKilled      condition = "killed" // its port refuses connections
	isOff         condition = "off"    // its host is silent, so that a dial times out
)

func (c condition) healthy() bool { return c == isWorking || c == isBusy }
func (c condition) votes() bool   { return c.healthy() || c == isSlow || c == isLoading }

const (
	slowness = 600 * time.Millisecond
	// These are the average times between two calls. Calls must overlap to show how a client treats a node
	// that responds to some of them, but back-offs take minutes to grow, and those are cheap only with few calls.
	rush, trickle, idle = 10 * time.Millisecond, 400 * time.Millisecond, 10 * time.Second
	// restFor outlasts the longest back-off, and the calls that end it.
	restFor = 7 * time.Minute
)

// phase is a time in which no node changes. Times count from the start of the timeline.
type phase struct {
	from, till time.Duration
	nodes      []condition
	pace       time.Duration // rush, trickle or idle
	// fresh is true if no node that is healthy now has been bad since the last rest, and a quorum has always worked.
	fresh bool
	calls []*plannedCall
}

// quorumIs reports whether most nodes are so.
func (p *phase) quorumIs(so func(condition) bool) bool {
	count := 0
	for _, c := range p.nodes {
		if so(c) {
			count++
		}
	}
	return count > len(p.nodes)/2
}

func (p *phase) String() string {
	return fmt.Sprintf("%.0f to %.0f s, a call each %v, nodes %v", p.from.Seconds(), p.till.Seconds(), p.pace, p.nodes)
}

type plannedCall struct {
	at       time.Duration
	deadline time.Duration // 0 for none
	reads    bool
	unlucky  bool          // it takes slowness longer at any node, as after a lost packet
	latency  time.Duration // of each of its requests
	// These are set when the timeline is played.
	failed bool
	node   int // the last one that got it
}

type timeline struct {
	random    *rand.Rand
	size      int
	deadlines []time.Duration // each call has one of these
	phases    []*phase
	suspect   []bool // the nodes that the client has had a reason to avoid since the last rest
}

func oneOf[T any](r *rand.Rand, all ...T) T { return all[r.IntN(len(all))] }

func (tl *timeline) between(least, most time.Duration) time.Duration {
	return least + time.Duration(tl.random.Int64N(int64(most-least)))
}

// newTimeline returns two incidents, with or without a rest between them.
func newTimeline(seed int) *timeline {
	const ms = time.Millisecond
	r := rand.New(rand.NewPCG(uint64(seed), 0))
	tl := &timeline{random: r, size: oneOf(r, 3, 3, 3, 5)}
	tl.deadlines = oneOf(r, []time.Duration{150 * ms}, []time.Duration{150 * ms}, []time.Duration{500 * ms}, []time.Duration{150 * ms, 500 * ms, 2000 * ms, 0})
	tl.suspect = make([]bool, tl.size)
	tl.addIncident()
	if r.IntN(2) == 0 {
		tl.add(restFor, idle, isWorking, nil)
		clear(tl.suspect)
	}
	tl.addIncident()
	return tl
}

// addIncident lets a minority fail, or all nodes, or a quorum and soon afterwards the others, which a client then still prefers.
func (tl *timeline) addIncident() {
	r, nodes, minority := tl.random, tl.random.Perm(tl.size), tl.size/2
	if r.IntN(5) < 3 {
		tl.addFault(nodes[:oneOf(r, 1, minority, minority, tl.size)], oneOf(r, "rush", "rush", "rush", "restart", "reboot", "outage"))
		return
	}
	tl.addFault(nodes[:minority+1], oneOf(r, "restart", "reboot", "reboot", "reboot", "outage"))
	tl.addFault(nodes[minority+1:], oneOf(r, "rush", "reboot", "outage", "outage", "outage"))
}

func (tl *timeline) addFault(victims []int, kind string) {
	const s = time.Second
	brief, long := tl.between(1*s, 8*s), tl.between(30*s, 120*s)
	switch kind {
	case "rush":
		tl.add(2*s, rush, oneOf(tl.random, isWorking, isBusy), tl.random.Perm(tl.size))
		tl.add(tl.between(5*s, 6*s), rush, oneOf(tl.random, isLoading, isLoading, isLoading, isSlow, isPartitioned, isHung, isKilled), victims)
	case "restart":
		tl.add(long/4, trickle, isKilled, victims)
		tl.add(long/4, trickle, isLoading, victims)
	case "reboot":
		tl.add(brief, trickle, isKilled, victims)
		tl.add(long, trickle, isOff, victims)
		tl.add(brief, trickle, oneOf(tl.random, isKilled, isLoading), victims)
	case "outage":
		tl.add(long/2, trickle, oneOf(tl.random, isHung, isHung, isPartitioned, isSlow), victims)
	}
	tl.add(tl.between(1*s, 10*s), trickle, isWorking, nil)
}

// add appends a phase in which the victims are in the condition c, and the other nodes work.
func (tl *timeline) add(length, pace time.Duration, c condition, victims []int) {
	p := &phase{nodes: slices.Repeat([]condition{isWorking}, tl.size), pace: pace, fresh: true}
	if len(tl.phases) > 0 {
		p.from = tl.phases[len(tl.phases)-1].till
	}
	p.till = p.from + length
	for _, i := range victims {
		p.nodes[i] = c
	}
	for i, c := range p.nodes {
		tl.suspect[i] = tl.suspect[i] || !c.healthy() || !p.quorumIs(condition.healthy)
		p.fresh = p.fresh && !(c.healthy() && tl.suspect[i])
	}
	// Times are random to the nanosecond. So no two calls act at the same instant, and the scheduler decides nothing.
	for at := p.from + tl.between(0, pace); at < p.till; at += tl.between(pace/2, pace*3/2) {
		p.calls = append(p.calls, &plannedCall{
			at:       at,
			deadline: oneOf(tl.random, tl.deadlines...),
			reads:    tl.random.IntN(2) == 0,
			unlucky:  pace == rush && tl.random.IntN(50) == 0,
			latency:  tl.between(2*time.Millisecond, 4*time.Millisecond),
		})
	}
	tl.phases = append(tl.phases, p)
}
