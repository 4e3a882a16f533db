package client

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/onced/onced/internal/protocol"
)

// An overloaded node refuses new keys, with a Retry-After of 2 s or more. A refusal costs it almost half as much
// as a create, so a call that went round the nodes would keep them overloaded. A refused call therefore moves on
// at once only to a node that may have capacity. Before it asks any other node, it waits for Retry-After:
//
//	0 s   n1 refuses call A for 5 s. A moves on to n2, which stores it
//	1 s   n2 refuses call B for 8 s. B moves on to n3, which refuses it for 4 s
//	2 s   n1 refuses call C for 6 s. n2 and n3 have refused lately, so C waits
//	5 s   B asks n1. All three have refused B, so it now makes one try per Retry-After
//
// Only a call's own refusal holds it back. So renewals, completions and replays, which nodes do not refuse, never wait.

// isOverload reports whether e is an overloaded node's refusal of a new key.
func (e *Error) isOverload() bool {
	return e.Status == http.StatusServiceUnavailable && e.Is(ErrOverloaded) && e.RetryAfter >= protocol.MinOverloadPause && e.RetryAfter <= protocol.MaxOverloadPause
}

// holds are the Retry-Afters that one call obeys.
type holds struct {
	notBefore map[*node]time.Time // when a node may be asked again
	refusedBy []*node             // for an overload
	waited    bool                // for an overload
}

// hold keeps the call from asking n before until.
func (h *holds) hold(n *node, until time.Time) {
	if h.notBefore == nil {
		h.notBefore = map[*node]time.Time{}
	}
	h.notBefore[n] = until
}

// yield follows the refusal of the node order[i]. It moves the nodes that may have capacity up behind that one, and holds the others.
func (c *Client) yield(ctx context.Context, h *holds, order []*node, i int, retryAfter time.Duration) {
	now, refuser := c.now(), order[i]
	c.chooser.noteOverload(refuser, now.Add(retryAfter))
	if !slices.Contains(h.refusedBy, refuser) {
		h.refusedBy = append(h.refusedBy, refuser)
	}
	deadline, _ := ctx.Deadline()
	until := now.Add(c.overloadPause(retryAfter, deadline.Sub(now), h.waited))
	var open, held []*node
	for _, n := range slices.Concat(order[i+1:], order[:i+1]) {
		if slices.Contains(h.refusedBy, n) || !c.chooser.mayHaveCapacity(n, now) {
			held = append(held, n)
			h.hold(n, until)
		} else {
			open = append(open, n)
		}
	}
	h.waited = h.waited || len(open) == 0
	for j, n := range slices.Concat(open, held) {
		order[(i+1+j)%len(order)] = n
	}
}

// overloadPause returns how long a refused call waits, if its deadline is left away. A try needs responseMargin: one that
// is cut off can block its key. If Retry-After leaves less, a call that has not waited yet still gets one retry, as the
// overload may be a short burst. With 10 s left and a Retry-After of 12 s, that comes after 4.5 to 9 s. Otherwise the call ends.
func (c *Client) overloadPause(retryAfter, left time.Duration, waited bool) time.Duration {
	switch left -= responseMargin; {
	case retryAfter <= left:
		return retryAfter
	case waited || left < protocol.MinOverloadPause:
		return forever
	}
	return left/2 + time.Duration(min(1, c.jitter())*float64(left/2))
}

// The code below limits the calls that a client has in flight, so that a burst does not use up the
// process's files. A create in a batch needs no slot, and neither does a follower or a call through an HTTPClient.
// A create that had to queue keeps its slot even in a batch. Otherwise a burst would keep the batches
// full, and renewals would wait at the leader behind 3,000 creates.
//
// Each kind of call queues in a lane of its own, so a renewal never waits behind a create. A call
// keeps its slot through its retries, unless a node is overloaded. But a distant cluster, or a
// hung node behind a balancer, would collect all slots. So a call that is overdue trades its slot for a spare one,
// of which all lanes share 448:
//
//	  0 ms   1,000 gets begin: 64 are sent, and get no response
//	 50 ms   they are overdue, and the next 64 are sent
//	350 ms   512 are in flight, and the others wait for one to end. Renewals still have their 64 slots

const (
	slotsPerLane, spareSlots = 64, 448
	overdueAfter             = 50 * time.Millisecond
	// pollAfter is how long a claim queues for waitLane. Then it asks without waiting, as its key may
	// be free by now, while the calls in waitLane may be waiting for its caller.
	pollAfter = time.Second
	// A full line looks like distance, but more uploads would all time out: 512 of 40 kB take 16 s at 10 Mbit/s.
	// So a call with a large body keeps its slot while its lane has a backlog of maxBacklog, which takes 1.7 s.
	largeBody, maxBacklog = 4 << 10, 2 << 20
)

type lane int

const (
	resourceLane lane = iota
	claimLane         // claims, and the calls about a key that have no other lane
	waitLane          // calls that wait at a node for another attempt; they are never overdue
	renewalLane
	outcomeLane
	laneCount
)

// slots are semaphores: a send takes a slot. A channel serves its senders in order.
type slots struct {
	lanes [laneCount]chan struct{}
	spare chan struct{}
	// backlog is the bytes of the bodies in flight. A large one that took less than a second shows that the line
	// has capacity, and is subtracted for the next second: after 50 MB of those, 52 MB may be in flight.
	backlog [laneCount]atomic.Int64
	slowest atomic.Int64 // the longest duration of a recent call on resources; each call takes a 16th off it
}

func newSlots(perLane, spare int) *slots {
	s := &slots{spare: make(chan struct{}, spare)}
	for i := range s.lanes {
		s.lanes[i] = make(chan struct{}, perLane)
	}
	s.slowest.Store(int64(responseMargin))
	return s
}

// margin returns how much of its timeout a queued call must have left to be sent. Under a steady overload, each
// call's turn would otherwise come just before its deadline, and all would fail. Of 2 s, a get needs 0.32 s
// if responses take 30 ms. A claim always needs 1 s of them, since a late one can block its key.
func (l lane) margin(timeout, slowest time.Duration) time.Duration {
	switch l {
	case resourceLane:
		return min(responseMargin, timeout/2, timeout/10+4*slowest)
	case claimLane:
		return min(responseMargin, timeout/2)
	}
	return 0
}

// enter takes a slot of l, unless the time to queue ends first.
func (s *slots) enter(ctx context.Context, l lane) bool {
	sendBy, _ := ctx.Deadline()
	select {
	case s.lanes[l] <- struct{}{}:
	default:
		timeout := time.Until(sendBy)
		queueing, cancel := context.WithDeadline(ctx, sendBy.Add(-l.margin(timeout, 0)))
		defer cancel()
		select {
		case s.lanes[l] <- struct{}{}:
			sendBy = sendBy.Add(-l.margin(timeout, time.Duration(s.slowest.Load())))
		case <-queueing.Done():
			return false
		}
	}
	// A burst shares its deadline, so a call ahead may have timed out just before this one does.
	if ctx.Err() != nil || !time.Now().Before(sendBy) {
		<-s.lanes[l]
		return false
	}
	return true
}

// take waits for a slot, and returns the function that frees it. It returns nil if none is free in time.
func (s *slots) take(ctx context.Context, l lane, bodySize int64) (free func()) {
	if !s.enter(ctx, l) {
		return nil
	}
	if l == waitLane {
		return func() { <-s.lanes[l] }
	}
	s.backlog[l].Add(bodySize)
	began, ended := time.Now(), make(chan struct{})
	overdue := time.AfterFunc(overdueAfter, func() {
		held := s.lanes[l]
		// The lane's free slots count too, since calls like this one may take them at any time.
		for bodySize > largeBody && s.backlog[l].Load()+int64(cap(held)-len(held))*bodySize >= maxBacklog {
			select {
			case <-time.After(overdueAfter):
			case <-ended:
				<-held
				return
			}
		}
		select {
		case s.spare <- struct{}{}:
			<-held
			held = s.spare
			<-ended
		case <-ended:
		}
		<-held
	})
	return func() {
		if l == resourceLane {
			s.slowest.Store(max(int64(time.Since(began)), s.slowest.Load()/16*15))
		}
		if s.backlog[l].Add(-bodySize); bodySize > largeBody && time.Since(began) < time.Second {
			s.backlog[l].Add(-bodySize)
			time.AfterFunc(time.Second, func() { s.backlog[l].Add(bodySize) })
		}
		if close(ended); overdue.Stop() {
			<-s.lanes[l]
		}
	}
}

// errNeedsSlot ends a try that has sent nothing, as it has neither a slot nor a place in a batch.
var errNeedsSlot = new(Error)

func (c *Client) lacksSlot(q *request) bool { return c.ownsConnections && q.free == nil && !q.slotless }

// admit waits for a slot for q. It returns false if none is free in time. ctx must have a deadline.
func (c *Client) admit(ctx context.Context, q *request) bool {
	if ctx.Value(underLeaseKey{}) != nil {
		q.lane = outcomeLane
	}
	q.free = c.slots.take(ctx, q.lane, int64(len(q.body)))
	q.sentAt = time.Now()
	return q.free != nil
}

// admitWaiter gives q a slot in which to wait at a node, or else makes it a call that does not wait.
func (c *Client) admitWaiter(ctx context.Context, q *request) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, pollAfter)
	defer cancel()
	q.free = c.slots.take(ctx, waitLane, 0)
	q.wait = max(0, q.wait-time.Since(began)+waitSlack).Truncate(time.Second)
	if q.free == nil {
		q.wait = 0
	}
}

func (q *request) freeSlot() {
	if q.free != nil {
		q.free()
		q.free = nil
	}
}

type underLeaseKey struct{}

// underLease returns a context whose calls count as outcomes, not as new work. It is for calls that
// must end within a lease that nobody renews.
func underLease(ctx context.Context) context.Context {
	return context.WithValue(ctx, underLeaseKey{}, true)
}

// noteTry keeps the error of a try, which may be nil, for notSent. In an outage, the queue is only a symptom.
func (c *Client) noteTry(ctx context.Context, e *Error) {
	if e == nil || !e.worthRetrying() {
		c.lastFailure.Store(nil)
	} else if ctx.Err() == nil {
		c.lastFailure.Store(new(e.Error()))
	}
}

// notSent returns the error of a call that has left the queue without a slot.
func (c *Client) notSent(ctx context.Context) *Error {
	why := ": start fewer calls at once, or raise the timeout"
	if earlier := c.lastFailure.Load(); earlier != nil {
		why = " (an earlier call got: " + *earlier + ")"
	}
	e := noResponse("the call was not sent, because too many calls were waiting"+why, nil, hadNoEffect)
	e.causes = []error{cmp.Or(ctx.Err(), context.DeadlineExceeded), cmp.Or(causeOf(ctx), context.DeadlineExceeded)}
	return e
}
