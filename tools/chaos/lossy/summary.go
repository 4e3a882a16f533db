package lossy

import (
	"maps"
	"slices"
	"time"
)

// Group is the keys with one reaction.
type Group struct {
	Count   int
	Example OpenKey // the earliest
}

func (g *Group) add(k *OpenKey) {
	if g.Count++; g.Count == 1 || k.since < g.Example.since {
		g.Example = *k
	}
}

// Summary is what a Tally has seen.
type Summary struct {
	Creates int                  // the resources whose 201 it saw
	Lost    int                  // the keys that lost a response
	By      [Undecided + 1]Group // by Reaction

	// Doubtful counts the undecided keys whose order may be stored twice: the Plan took the 201, or equal
	// data has followed. Unknown counts those that may have stored a resource which the tally never saw.
	Doubtful, Unknown int

	Got400, Got422, Claims int // requests
	EqualOrders            int // the resources that the client received after another one with equal data

	// These say which of the client's paths the planned losses have reached.
	Met504     bool // it got a 504 while it still needed the response
	FailedOver bool // it sent the key of the outage to another node
	TimedOut   bool // it stopped waiting for a response that was held back
}

// Wrong returns the number of keys that fail the test.
func (s Summary) Wrong() (n int) {
	for _, group := range s.By[Refused:Undecided] {
		n += group.Count
	}
	return n
}

// Summary checks the keys that are still open. interrupted says that the client did not end by itself.
func (t *Tally) Summary(interrupted bool) Summary {
	t.mu.Lock()
	defer t.mu.Unlock()
	open := slices.Collect(maps.Values(t.byResource))
	for _, k := range t.byKey {
		if k.Resource == "" {
			open = append(open, k)
		}
	}
	s, equalOrders := t.counts, t.placesEqualOrders(open)
	for _, k := range open {
		if !interrupted && !t.inFlightAtEnd(k) || k.proven(equalOrders) {
			s.By[k.reaction()].add(k)
			continue
		}
		s.By[Undecided].add(k)
		if k.Resource == "" {
			s.Unknown++
		}
		if k.Resource != "" || k.SecondResource != "" && !equalOrders {
			s.Doubtful++
		}
	}
	return s
}

// exitTakes is how long before its end a program may close its connections.
const exitTakes = 500 * time.Millisecond

// inFlightAtEnd reports whether the command ended while it waited for k. An exit hangs up just as a timeout
// does. So a hang-up 0.1 s before the end counts as the exit, unless the client completed a new create after it.
func (t *Tally) inFlightAtEnd(k *OpenKey) bool {
	return k.inFlight > 0 || k.hangUp != nil && t.endedAt.Sub(k.hangUp.at) < exitTakes && t.lastServed <= k.hangUp.requests
}

// proven reports whether k counts against a client that might still have retried. That takes a 422 or a second
// resource. Equal data under another key is no second resource if the client places equal orders anyway, or
// has begun to retry the first key.
func (k *OpenKey) proven(equalOrders bool) bool {
	mayBeAnotherOrder := k.reaction() == NewKey && (equalOrders || k.resent)
	return k.Resource != "" && (k.refused || k.SecondResource != "" && !mayBeAnotherOrder)
}

// placesEqualOrders reports whether equal orders can explain the open keys that equal data has followed.
//
// A client that makes new keys seems to place a few equal orders too, because its timeout can take a 201 that the
// tally has just counted as received. So each equal order excuses only ten keys: 3 excuse 30, but not
// 500. That is ample for a right client, since nine in ten of its equal orders follow no loss.
func (t *Tally) placesEqualOrders(open []*OpenKey) bool {
	const excusedByEach = 10
	followed := 0
	for _, k := range open {
		if k.reaction() == NewKey {
			followed++
		}
	}
	return followed <= excusedByEach*t.counts.EqualOrders
}
