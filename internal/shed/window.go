package shed

import (
	"container/list"
	"context"
	"errors"
	"time"
)

// window limits the new keys that are on their way into the Raft log. More of them would only wait at the leader, where
// they delay releases, and can no longer be refused.
//
// Keys enter until their weights add up to the capacity. That is enough for full log entries, which a slow disk needs. But if all
// nodes send so many, or lack CPU, the keys can time out at the leader. So while keys take more than slowKey to be
// stored, and during an overload, the window admits only what the node has stored in the last second, plus
// minKeys: 756 keys at a node that stores 500 a second.
type window struct {
	capacity   int
	used, keys int           // the weight and the number of the keys that have entered
	rate       float64       // keys stored in about the last second of the line's clock
	took       time.Duration // from Enter to Leave for the last stored key, on that clock
	lostAt     time.Time     // of the latest noteLoss
	line       line
}

const (
	minKeys = 256
	// slowKey is more than a node's own keys can explain: they take four commits at most.
	slowKey = 4 * maxStep
)

// Ticket is what a key, or a batch of keys, has from Enter to Leave.
type Ticket struct {
	keys, weight int
	enteredAt    time.Duration
}

func (g *Gate) hasCapacity(now time.Time) bool {
	w := &g.window
	small := w.took > slowKey || g.overload.lasts(now)
	return w.used < w.capacity && (!small || w.keys < minKeys+int(w.rate))
}

// noteLoss notes that a key has run out of time in the line, or was kept from it. Otherwise the line would have grown.
func (w *window) noteLoss(now time.Time) {
	w.lostAt = now
	w.line.grow()
}

// limit returns the wait beyond which a growing line is an overload. That is 8 s if its first key has a timeout of 10 s,
// which leaves 2 s for the log. But if keys were lost lately, it is longWait: the line may then never get any longer.
func (w *window) limit(now time.Time) time.Duration {
	first := w.line.first()
	if first.deadline.IsZero() || now.Sub(w.lostAt) < probation {
		return longWait
	}
	return max(longWait, first.deadline.Sub(first.joinedAt)/5*4)
}

func (w *window) issue(keys, weight int) Ticket {
	w.used, w.keys = w.used+weight, w.keys+keys
	return Ticket{keys, weight, w.line.clock}
}

// Enter waits until some new keys may be sent to the leader. Then the caller must Leave. The error is a *Refusal, or that of ctx.
func (g *Gate) Enter(ctx context.Context, keys, weight int) (Ticket, error) {
	g.mu.Lock()
	now, line := time.Now(), &g.window.line
	if line.Len() == 0 && g.hasCapacity(now) {
		defer g.mu.Unlock()
		return g.window.issue(keys, weight), nil
	}
	if line.Len() > 0 && g.overload.refuses(now, line.first().joinedAt) { // so it need not wait to be refused
		defer g.mu.Unlock()
		return Ticket{}, g.refuse(now, keys)
	}
	w := &waiter{joinedAt: now, ticket: Ticket{keys: keys, weight: weight}}
	w.deadline, _ = ctx.Deadline()
	place := line.join(w)
	g.mu.Unlock()

	select {
	case <-w.called:
	case <-ctx.Done():
		g.giveUp(place, ctx.Err())
	}
	if w.err != nil {
		g.responses.Await()
	}
	return w.ticket, w.err
}

// giveUp takes a waiter whose context has ended out of the line, unless it was called meanwhile.
func (g *Gate) giveUp(place *list.Element, cause error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	w, line := place.Value.(*waiter), &g.window.line
	select {
	case <-w.called:
		return
	default:
	}
	now, waited := time.Now(), line.clock-w.since
	g.window.noteLoss(now)
	line.Remove(place)
	if w.err = cause; errors.Is(cause, context.DeadlineExceeded) && waited > max(shortWait, now.Sub(w.joinedAt)/2) { // there was a quorum
		w.err = g.refuse(now, w.ticket.keys)
	}
}

// Leave gives the place of t to the next key. stored says whether the cluster has decided on the key.
func (g *Gate) Leave(t Ticket, stored bool) {
	g.leave(t, stored)
	g.responses.Await()
}

func (g *Gate) leave(t Ticket, stored bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now, window := time.Now(), &g.window
	if stored {
		step := window.line.advance(now)
		window.rate, window.took = window.rate*(1-step.Seconds())+float64(t.keys), window.line.clock-t.enteredAt
	}
	window.used, window.keys = window.used-t.weight, window.keys-t.keys
	for ; window.line.Len() > 0; window.line.call(window.line.Front()) {
		w, d := window.line.first(), window.line.delay()
		g.overload.judge(now, d, window.limit(now))
		// A command that is written after its deadline has no effect, and takes the place of one that would have.
		tooLate := d.waited > shortWait && !w.deadline.IsZero() && w.deadline.Sub(now) <= window.took
		switch {
		case tooLate:
			window.noteLoss(now)
			fallthrough
		case g.overload.refuses(now, w.joinedAt):
			w.err = g.refuse(now, w.ticket.keys)
		case g.hasCapacity(now):
			w.ticket = window.issue(w.ticket.keys, w.ticket.weight)
		default:
			return
		}
	}
}
