package client

import (
	"context"
	"net/http"
	"slices"
	"time"
)

// An overloaded node refuses new keys, with a Retry-After of 2 s or more. A refusal costs it almost half as much
// as a create, so a call that went round the nodes would keep them overloaded. A refused call therefore moves on
// at once only to a node that may have room. Before it asks any other node, it waits for Retry-After:
//
//	0 s   n1 refuses call A for 5 s. A moves on to n2, which stores it
//	1 s   n2 refuses call B for 8 s. B moves on to n3, which refuses it for 4 s
//	2 s   n1 refuses call C for 6 s. n2 and n3 have refused lately, so C waits
//	5 s   B asks n1. All three have refused B, so it now makes one try per Retry-After
//
// Only a call's own refusal holds it back. So renewals, completions and replays, which nodes do not refuse, never wait.

// The Retry-After of such a refusal is in this range. With 1 s, a node only has too many requests in flight.
const shortestOverload, longestOverload = 2 * time.Second, 30 * time.Second

// isOverload reports whether e is an overloaded node's refusal of a new key.
func (e *Error) isOverload() bool {
	return e.Status == http.StatusServiceUnavailable && e.Is(ErrOverloaded) && e.RetryAfter >= shortestOverload && e.RetryAfter <= longestOverload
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

// yield follows the refusal of the node order[i]. It moves the nodes that may have room up behind that one, and holds the others.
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
		if slices.Contains(h.refusedBy, n) || !c.chooser.mayHaveRoom(n, now) {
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

// overloadPause returns how long a refused call waits, if its deadline is left away. A try needs answerMargin: one that
// is cut off can block its key. If Retry-After leaves less, a call that has not waited yet still gets one retry, as the
// overload may be a short burst. With 10 s left and a Retry-After of 12 s, that comes after 4.5 to 9 s. Otherwise the call ends.
func (c *Client) overloadPause(retryAfter, left time.Duration, waited bool) time.Duration {
	switch left -= answerMargin; {
	case retryAfter <= left:
		return retryAfter
	case waited || left < shortestOverload:
		return forever
	}
	return left/2 + time.Duration(min(1, c.jitter())*float64(left/2))
}
