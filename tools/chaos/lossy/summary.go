package lossy

// Reaction is what a client did about a lost response.
type Reaction int

// The reactions. All but Replayed and Undecided fail the test.
const (
	Replayed  Reaction = iota // it sent the key again, and got the replay
	Refused                   // it sent the key again, and got 422
	NewKey                    // the same data followed under another key
	Expired                   // it sent the key again, but after the key's TTL
	GaveUp                    // it sent the key again, but stopped before it got the replay
	NeverSent                 // it never sent the key again
	Undecided                 // it was interrupted, and might still have retried
)

// Group is the lost responses with one reaction.
type Group struct {
	Count   int
	Example Loss // the earliest
}

func (g *Group) add(l *Loss) {
	if g.Count++; g.Count == 1 || l.number < g.Example.number {
		g.Example = *l
	}
}

// Summary is what a Tally has seen.
type Summary struct {
	Creates, Lost int
	By            [Undecided + 1]Group // by Reaction
}

// Wrong returns the number of lost responses that fail the test.
func (s Summary) Wrong() int { return s.Lost - s.By[Replayed].Count - s.By[Undecided].Count }

// Summary judges each lost response. interrupted says that the client did not end by itself.
func (t *Tally) Summary(interrupted bool) Summary {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := Summary{Creates: len(t.resources), Lost: t.lost}
	s.By[Replayed] = t.replayed
	equalOrders := t.placesEqualOrders()
	for _, l := range t.byResource {
		reaction := l.reaction()
		if interrupted && !l.proven(equalOrders) {
			reaction = Undecided
		}
		s.By[reaction].add(l)
	}
	return s
}

func (l *Loss) reaction() Reaction {
	switch {
	case l.refused:
		return Refused
	case l.expired:
		return Expired
	case l.SecondKey != "":
		return NewKey
	case l.resent:
		return GaveUp
	}
	return NeverSent
}

// proven reports whether l counts against an interrupted client, which takes a 422 or a second resource.
// Equal data under another key is no second resource if the client places equal orders anyway, or has
// begun to retry the first key.
func (l *Loss) proven(equalOrders bool) bool {
	mayBeAnotherOrder := l.reaction() == NewKey && (equalOrders || l.resent)
	return l.refused || l.SecondResource != "" && !mayBeAnotherOrder
}

// placesEqualOrders reports whether equal orders can explain the losses that equal data has followed.
//
// A client that makes new keys seems to place a few equal orders too, because a kill can take a 201 that the
// tally has already counted as received. So each equal order excuses only ten losses: 3 excuse 30, but not
// 500. That is ample for a right client, since nine in ten of its equal orders follow no loss.
func (t *Tally) placesEqualOrders() bool {
	const excusedByEach = 10
	followed := 0
	for _, l := range t.byResource {
		if l.reaction() == NewKey {
			followed++
		}
	}
	return followed <= excusedByEach*t.equalOrders
}
