package client

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/onced/onced/internal/holder"
)

// chooser decides in which order a call asks the nodes. It sends nothing: each try reports what happened.
//
// The nodes take turns to be first, so that each gets the same share. A node that fails gets a back-off, during
// which calls ask it last. Afterwards it has its turn again, but the call that tests it begins the next back-off
// at once, so the others need not wait for the result. Back-offs double: 5 s, 10 s, 20 s, up to 5 minutes.
//
//	state     what leads to it                     during its back-off, a call asks it       the call that tests it
//	working   responded                            (it has no back-off)
//	late      missedDeadline of a working node,    after the nodes in turn; the last to      is sent
//	          unless noteMiss spares it            respond comes first
//	failing   silent, partitioned, or sent while   last; the first to end its back-off       is sent
//	          the node is down                     comes first
//	down      refused; the back-off is always 5 s  as one that is failing                    first asks for /readyz
//
// The exceptions: noteMiss can end or shorten back-offs, a node that stands out is not working again for a response
// to an old call (report), and a node that is down is not asked for /readyz if no other is left (begin).
type chooser struct {
	nodes []*node

	mu   sync.Mutex // also for the standing of each node
	next uint64     // whose turn it is
}

// These are the shortest and the longest back-off.
const avoidFor, longestAvoid = 5 * time.Second, 5 * time.Minute

// standing is what the chooser knows about a node. Nothing else uses it.
type standing struct {
	state       nodeState
	backoff     holder.Outage
	respondedAt int64 // in Unix nanoseconds
	misses      int   // of deadlines (standsOut)
	missedAt    time.Time
	// overloadedUntil is when the Retry-After of its refusals ends (overload.go). It does not change the node's turn.
	overloadedUntil time.Time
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
	responded                   // with any status
	partitioned                 // the response says that the node cannot reach its peers
	refused                     // a quick failure without a response, or the node is not ready
	silent                      // any other failure without a response, such as a hang
	missedDeadline              // the caller's deadline came first
)

// turn is one try at a node.
type turn struct {
	node        *node
	respondedAt int64 // that of the node, when it began
	tests       bool  // it is the first after the node's back-off
	lastResort  bool  // it began during the node's back-off
	checksReady bool  // it should ask for /readyz first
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
	slices.SortStableFunc(then, func(a, b *node) int { return cmp.Compare(b.respondedAt, a.respondedAt) })
	slices.SortStableFunc(last, func(a, b *node) int { return cmp.Compare(a.backoff.Until.Load(), b.backoff.Until.Load()) })
	begin := 1 + slices.IndexFunc(inTurn, func(n *node) bool { return n.base == avoid })
	if begin == 0 && len(inTurn) > 0 {
		ch.next++
		begin = int(ch.next % uint64(len(inTurn)))
	}
	return slices.Concat(inTurn[begin:], inTurn[:begin], then, last)
}

func (ch *chooser) avoids(n *node, now time.Time) bool {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	return n.avoided(now)
}

func (ch *chooser) noteOverload(n *node, until time.Time) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if until.After(n.overloadedUntil) {
		n.overloadedUntil = until
	}
}

// mayHaveCapacity reports whether n is neither overloaded nor in its back-off. An overloaded node may also be silent.
func (ch *chooser) mayHaveCapacity(n *node, now time.Time) bool {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	return !now.Before(n.overloadedUntil) && !n.avoided(now)
}

// begin starts a try at n.
func (ch *chooser) begin(n *node, now time.Time) turn {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	t := turn{node: n, respondedAt: n.respondedAt, lastResort: n.avoided(now)}
	if t.tests = n.hasFailed() && !t.lastResort; t.tests {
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
	case responded:
		n.respondedAt = now.UnixNano()
		// A slow node that stands out still responds to the patient calls from before its back-off. That proves nothing.
		if n.misses < manyMisses || !n.avoided(now) || t.tests || t.lastResort {
			n.state = working
			n.backoff.End()
		}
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
// But a few calls are slow on every node, and avoiding a node for each would overload the rest. So a node that has
// responded to another call meanwhile is late only if it stands out.
//
// Without a quorum, every node is late. Their back-offs would grow to minutes, and then keep all calls at
// one node, which may be one that still hangs. So if avoiding the late nodes does not help, their back-offs end:
//
//	0.5 s   n1 is late: calls avoid it
//	1.5 s   so are n2 and n3
//	2.0 s   a call had to use n1 all the same, which is late again: all three take turns again
//
// Once all are late, a miss of a call that was already in flight ends their back-offs too. Otherwise n1 would get all
// calls from 1.5 to 2.0 s. On a busy cluster, its queue would make it late again, which would overload n2 and n3.
func (ch *chooser) noteMiss(t turn, now time.Time) {
	n := t.node
	switch standsOut := ch.standsOut(n, now); {
	case n.respondedAt != t.respondedAt && !standsOut:
		if !ch.hasOtherThan(n, now) {
			ch.shortenBackoffs(now)
		}
	case t.lastResort, !t.tests && n.avoided(now) && !ch.hasOtherThan(n, now):
		ch.shortenBackoffs(now)
		for _, each := range ch.nodes {
			if each.state == late {
				each.backoff.End()
			}
		}
	case !n.hasFailed():
		n.state = late
		n.backOff(now)
	}
}

// shortenBackoffs lets each back-off end within 10 s. It follows a miss while calls have no better node to go to.
// The others may have recovered minutes before their back-offs end, and no call has the time to fail over and find out.
func (ch *chooser) shortenBackoffs(now time.Time) {
	soon := now.Add(2 * avoidFor).UnixNano()
	for _, n := range ch.nodes {
		n.backoff.Until.Store(min(n.backoff.Until.Load(), soon))
	}
}

// A node stands out if it misses manyMisses deadlines while another misses none. Among equal nodes, that is
// rare: about once in 50,000 misses. Its count ends after forgetMisses without another, as it has then recovered.
const manyMisses, forgetMisses = 16, time.Minute

// standsOut counts a miss of n, and reports whether n is worse than the other nodes that have their turn. It is
// not enough that n responds to other calls: so does a node that loads its keys, or whose disk hangs, while every read fails.
//
//	misses of n1, n2, n3   2, 0, 3    nobody stands out
//	                       2, 1, 3    all have missed one, so the counts begin again
//	                       16, 0, 1   n1 stands out
func (ch *chooser) standsOut(n *node, now time.Time) bool {
	if now.Sub(n.missedAt) > forgetMisses {
		n.misses = 0
	}
	n.misses, n.missedAt = n.misses+1, now
	if slices.ContainsFunc(ch.nodes, func(each *node) bool { return each.misses == 0 && !each.avoided(now) }) {
		return n.misses >= manyMisses
	}
	for _, each := range ch.nodes {
		each.misses = 0
	}
	return false
}

// The code below says when a node is to blame for a call that has run out of time.

// fairChance is the least time that a node must have had, to count as late. A working node may need that long.
const fairChance = 40 * time.Millisecond

// nodeMissedDeadline reports whether the node is to blame for a try that ended with the caller's ctx. It is not
// if the caller has cancelled, or has asked it to wait for another attempt.
func nodeMissedDeadline(ctx context.Context, q *request, took time.Duration) bool {
	return ctx.Err() == context.DeadlineExceeded && q.wait == 0 && took >= fairChance
}

// The code below tells a node that hangs from one that is slow. A short timeout cannot do that: on a slow
// cluster it would send every request twice.
//
// A call may take long, but a running node responds to GET /livez at once. So a node hangs if another
// node, which is probed later, responds sooner:
//
//	  0 ms   a call goes to n1
//	200 ms   nothing has come from n1: probe it
//	600 ms   still nothing: probe n2 and n3
//	601 ms   n2 responds, so n1 hangs, and all its calls fail over
//
// If the network or this process is slow, all probes are slow alike. Then n1 responds first, and
// keeps its calls.

const (
	probeAfter   = 200 * time.Millisecond // of silence
	headStart    = 400 * time.Millisecond // of the silent node's probe
	probeTimeout = 2 * time.Second        // for all probes of one check
)

var errHangs = errors.New("it hangs: other nodes respond to /livez, and it does not")

// watch calls giveUp if n hangs before ctx ends. It pauses between checks.
func (c *Client) watch(ctx context.Context, n *node, pause time.Duration, giveUp context.CancelCauseFunc) {
	for !c.hangs(n) {
		if !holder.Sleep(ctx, pause) {
			return
		}
	}
	giveUp(errHangs)
}

// hangs reports whether n hangs. All calls at n share one check, so a node that is only slow gets at
// most five probes a second.
func (c *Client) hangs(n *node) bool {
	n.checking <- struct{}{}
	defer func() { <-n.checking }()
	if n.heardSince(time.Now().Add(-probeAfter)) {
		return false
	}
	if time.Since(n.checkedAt) >= probeAfter {
		n.hung = c.check(n)
		n.checkedAt = time.Now()
	}
	return n.hung
}

// check probes n, and after headStart the other nodes. It reports whether one of those responded first.
func (c *Client) check(n *node) bool {
	began := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	go func() {
		c.probe(ctx, n) // a refused connection ends the check too: a node that shuts down finishes its calls
		cancel()
	}()
	if !holder.Sleep(ctx, headStart) {
		return false
	}
	responded := make(chan struct{}, len(c.nodes))
	for _, other := range c.nodes {
		go func() {
			if other != n && c.probe(ctx, other) {
				responded <- struct{}{}
			}
		}()
	}
	select {
	case <-responded:
		return !n.heardSince(began) // a node that has responded to some call is only busy
	case <-ctx.Done():
		return false
	}
}

// probe reports whether n responds, with any status.
func (c *Client) probe(ctx context.Context, n *node) bool {
	resp, err := n.get(ctx, "/livez")
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	n.heard()
	_, _ = c.read(resp) // so that the connection can be reused
	return true
}

func (n *node) get(ctx context.Context, path string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, n.base+path, http.NoBody) // a user's transport may read the body
	if err != nil {
		return nil, err
	}
	return n.http.Do(req)
}

func (n *node) heard() { n.heardAt.Store(new(time.Now())) }

func (n *node) heardSince(t time.Time) bool {
	at := n.heardAt.Load()
	return at != nil && at.After(t)
}

// The code below lets calls return to a restarted node soon. A try at a closed port costs almost nothing, so
// the node's back-off does not grow. The call that tests such a node first asks for /readyz:
//
//	  0 s   the connection is refused or broken: the node is down
//	180 s   503: it has started, and is loading its keys or catching up, so the call goes elsewhere
//	185 s   200: the call is sent, and its response ends the outage
//
// The call alone would not tell. Such a node passes a create on to the leader at once, but lets reads wait.
//
// The check is a part of the call, so a user's transport gets the caller's context, and no goroutine is left over.

// A node is down if its failure is cheap enough to repeat after each avoidFor. The call that repeats it may wait
// twice, for /readyz and for its own request, and then needs time for another node. So the failure must take less
// than quickFailure, and leave time for spareTries more like it. With a deadline of 150 ms, the limit is 30 ms.
const quickFailure, spareTries = 100 * time.Millisecond, 4

// refusedOrSilent returns the event of a try without a response. ctx is that of the try.
func refusedOrSilent(ctx context.Context, failed *Error, took time.Duration) event {
	deadline, _ := ctx.Deadline()
	if ctx.Err() == nil && !errors.Is(failed, context.DeadlineExceeded) && took < min(quickFailure, time.Until(deadline)/spareTries) {
		return refused
	}
	return silent
}

// checkReady returns an error only if n takes no connection, or itself says that it is not ready. A proxy may hide or drop /readyz.
func (c *Client) checkReady(ctx context.Context, n *node) *Error {
	resp, err := n.get(ctx, "/readyz")
	if err != nil {
		if failed := transportError(ctx, err); !failed.Ambiguous { // the call's own dial would fail too
			return failed
		}
		return nil
	}
	defer resp.Body.Close()
	if _, said := c.read(resp); said != nil && said.fromOnced && said.Status == http.StatusServiceUnavailable {
		return noResponse("a node is not ready", errors.New(said.Detail), hadNoEffect)
	}
	return nil
}
