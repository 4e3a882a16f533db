package client

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/onced/onced/internal/engine"
)

// chooser decides in which order a call asks the nodes. It sends nothing: each try reports what happened.
//
// The nodes take turns to be first, so that each gets the same share. A node that fails gets a back-off, during
// which calls ask it last. Afterwards it has its turn again, but the call that tests it begins the next back-off
// at once, so the others need not wait for the result. Back-offs double: 5 s, 10 s, 20 s, up to 5 minutes.
//
//	state     what leads to it                     during its back-off, a call asks it       the call that tests it
//	working   answered                             (it has no back-off)
//	late      missedDeadline, without a back-off   after the nodes in turn; the last to      is sent
//	                                               answer comes first
//	failing   silent, partitioned, or sent while   last; the first to end its back-off       is sent
//	          the node is down                     comes first
//	down      refused; the back-off is always 5 s  as one that is failing                    first asks for /readyz
type chooser struct {
	nodes []*node

	mu   sync.Mutex // also for the standing of each node
	next uint64     // whose turn it is
}

// These are the shortest and the longest back-off.
const avoidFor, longestAvoid = 5 * time.Second, 5 * time.Minute

// standing is what the chooser knows about a node. Nothing else uses it.
type standing struct {
	state      nodeState
	backoff    engine.Outage
	answeredAt int64 // in Unix nanoseconds
}

type nodeState int

const (
	working nodeState = iota
	late
	failing
	down
)

// event is what a try reports.
type event int

const (
	sent           event = iota // the call's own request is about to leave
	answered                    // with any status
	partitioned                 // the response says that the node cannot reach its peers
	refused                     // a quick failure without a response, or the node is not ready (restart.go)
	silent                      // any other failure without a response, such as a hang (hang.go)
	missedDeadline              // the caller's deadline came first (deadline.go)
)

// turn is one try at a node.
type turn struct {
	node        *node
	lastResort  bool // it began during the node's back-off
	checksReady bool // it should ask for /readyz first
}

func (s *standing) avoided(now time.Time) bool { return s.backoff.Until.Load() > now.UnixNano() }

// hasFailed is true from the start of a back-off until a test succeeds.
func (s *standing) hasFailed() bool { return s.backoff.Until.Load() > 0 }

func (s *standing) backOff(now time.Time) { s.backoff.Fail(now, avoidFor, longestAvoid) }

// order returns the nodes in the order in which a call asks them. If the call avoids the node with some URL,
// it begins with the node after that one.
func (ch *chooser) order(avoid string, now time.Time) []*node {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	var inTurn, then, last []*node
	for _, n := range ch.nodes {
		switch {
		case !n.avoided(now):
			inTurn = append(inTurn, n)
		case n.state == late:
			then = append(then, n)
		default:
			last = append(last, n)
		}
	}
	slices.SortStableFunc(then, func(a, b *node) int { return cmp.Compare(b.answeredAt, a.answeredAt) })
	slices.SortStableFunc(last, func(a, b *node) int { return cmp.Compare(a.backoff.Until.Load(), b.backoff.Until.Load()) })
	begin := 1 + slices.IndexFunc(inTurn, func(n *node) bool { return n.base == avoid })
	if begin == 0 && len(inTurn) > 0 {
		ch.next++
		begin = int(ch.next % uint64(len(inTurn)))
	}
	return slices.Concat(inTurn[begin:], inTurn[:begin], then, last)
}

// avoids reports whether n is in its back-off.
func (ch *chooser) avoids(n *node, now time.Time) bool {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	return n.avoided(now)
}

// begin starts a try at n.
func (ch *chooser) begin(n *node, now time.Time) turn {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	t := turn{node: n, lastResort: n.avoided(now)}
	if n.hasFailed() && !t.lastResort { // this try tests n
		n.backOff(now)
		t.checksReady = n.state == down && ch.hasOtherThan(n, now) // otherwise n is the call's best chance, ready or not
	}
	return t
}

// hasOtherThan reports whether another node than n has its turn, and is not late.
func (ch *chooser) hasOtherThan(n *node, now time.Time) bool {
	return slices.ContainsFunc(ch.nodes, func(other *node) bool { return other != n && !other.avoided(now) && other.state != late })
}

// report notes what has happened at a try. One whose caller is to blame for its end reports nothing after sent.
func (ch *chooser) report(t turn, what event, now time.Time) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	switch n := t.node; what {
	case sent:
		if n.state == down {
			n.state = failing
		}
	case answered:
		n.state, n.answeredAt = working, now.UnixNano()
		n.backoff.End()
	case partitioned, silent:
		n.state = failing
		n.backOff(now)
	case refused:
		n.state = down
		n.backoff.Reset(now, avoidFor)
	case missedDeadline:
		ch.noteMiss(t, now)
	}
}

// noteMiss lets calls with a short deadline avoid a bad node. It takes 600 ms to recognise a hang, and a partitioned
// node gives up after 1 s. A call with 500 ms learns only that the node is late, so that begins a back-off.
//
// But without a quorum, every node is late. Their back-offs would grow to minutes, and then keep all calls at
// one node, which may be one that still hangs. So if avoiding the late nodes does not help, their back-offs end:
//
//	0.5 s   n1 is late: calls avoid it
//	1.5 s   so are n2 and n3
//	2.0 s   a call had to use n1 all the same, which is late again: all three take turns again
func (ch *chooser) noteMiss(t turn, now time.Time) {
	if t.lastResort {
		for _, each := range ch.nodes {
			if each.state == late {
				each.backoff.End()
			}
		}
	} else if n := t.node; !n.hasFailed() {
		n.state = late
		n.backOff(now)
	}
}
