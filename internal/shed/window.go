package shed

import (
	"container/list"
	"context"
	"errors"
	"time"
)

// window limits the new keys that are on their way into the Raft log. More of them would only wait at the leader, where
// they delay renewals, and can no longer be refused.
//
// It has room for what the node has stored in the last second, plus minKeys. A node that stores 500 keys a second has
// 756 on their way at most. A slow disk needs more keys in each log entry. It gets them, because the window grows with
// each key that is stored, until the weights of the keys add up to room.
type window struct {
	room       int
	used, keys int           // the weight and the number of the keys that have entered
	rate       float64       // keys stored in about the last second of the line's clock
	took       time.Duration // from Enter to Leave for the last stored key, on that clock
	line       line
}

const minKeys = 256

// Ticket is what a key has from Enter to Leave.
type Ticket struct {
	weight    int
	enteredAt time.Duration
}

func (w *window) hasRoom() bool { return w.used < w.room && w.keys < minKeys+int(w.rate) }

func (w *window) issue(weight int) Ticket {
	w.used, w.keys = w.used+weight, w.keys+1
	return Ticket{weight, w.line.clock}
}

// Enter waits until a new key may be sent to the leader. Then the caller must Leave. The error is a *Refusal, or that of ctx.
func (g *Gate) Enter(ctx context.Context, weight int) (Ticket, error) {
	g.mu.Lock()
	if g.window.hasRoom() { // then nobody waits
		defer g.mu.Unlock()
		return g.window.issue(weight), nil
	}
	now, line := time.Now(), &g.window.line
	if line.Len() > 0 && g.overload.refuses(now, line.first().joinedAt) { // so it need not wait to be refused
		defer g.mu.Unlock()
		return Ticket{}, g.refuse(now)
	}
	w := &waiter{joinedAt: now, ticket: Ticket{weight: weight}}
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
	line.grow() // it would have, if its callers had more patience
	line.Remove(place)
	now, waited := time.Now(), line.clock-w.since
	if w.err = cause; errors.Is(cause, context.DeadlineExceeded) && waited > max(shortWait, now.Sub(w.joinedAt)/2) { // there was a quorum
		w.err = g.refuse(now)
	}
}

// Leave gives the room of t to the next key. stored says whether the cluster has decided on the key.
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
		window.rate, window.took = window.rate*(1-step.Seconds())+1, window.line.clock-t.enteredAt
	}
	window.used, window.keys = window.used-t.weight, window.keys-1
	for ; window.line.Len() > 0; window.line.call(window.line.Front()) {
		w, d := window.line.first(), window.line.delay()
		g.overload.judge(now, d, longWait)
		// A command that is written after its deadline has no effect, and takes the room of one that would have.
		tooLate := d.waited > shortWait && !w.deadline.IsZero() && w.deadline.Sub(now) <= window.took
		switch {
		case tooLate:
			window.line.grow() // as in giveUp
			fallthrough
		case g.overload.refuses(now, w.joinedAt):
			w.err = g.refuse(now)
		case window.hasRoom():
			w.ticket = window.issue(w.ticket.weight)
		default:
			return
		}
	}
}
