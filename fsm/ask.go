package fsm

import "slices"

// A gateway sends an outcome check for a blocked key only if the claim's Origin allows it: the route
// had settle then, and the claim stored each header that the route repeats. An operator can supply
// both later (onced key ask), with a NOTE that has an Origin:
//
//	the record's Origin   Settles, and no headers
//	the NOTE's Origin     Host: shop.example
//	afterwards            Settles, Host: shop.example. The next gateway that lists the key checks it

// CheckRequested is the text of such a NOTE. It stays until a gateway notes what the service said.
const CheckRequested = "an operator has requested an outcome check"

// CheckWasRequested reports whether no gateway has reported on the check that an operator requested.
func (x *Record) CheckWasRequested() bool { return x.GetNote().GetText() == CheckRequested }

// NoteOfCheck returns the NOTE for the result of an outcome check. x is the record as it was when the check
// began. If an operator has requested a check since, perhaps with other headers, that request stays.
func (x *Record) NoteOfCheck(text string) *Command {
	return &Command{Kind: Kind_NOTE, Note: text, SeenAt: max(x.GetCreatedAt(), x.GetNote().GetTime())}
}

// requestCheck adds Settles and the headers of c.Origin to the record's Origin. A stored header gets
// another value only with c.Force: if it names another tenant, that one says "nothing was done".
func (t *transaction) requestCheck(s slot, c *Command) (*Outcome, error) {
	origin := s.rec.Origin
	switch {
	case s.rec.inFlight(t.meta.Time):
		return &Outcome{Code: Code_IN_FLIGHT, Record: s.rec}, nil
	case s.rec.Surface != Surface_SURFACE_GATEWAY || origin.GetRoute() == "":
		return refused("the record names no route of a gateway, so no service can be asked: resolve the key manually"), nil
	case s.rec.OnLapse != OnLapse_BLOCK:
		return refused("the key is not blocked: its next retry runs"), nil
	case !origin.Settles && !c.Origin.Settles:
		return refused("the route had no settle when this request ran. If the service's ledger did not cover it, the outcome check reports that nothing was done, " +
			"and the next retry charges again. Confirm that the ledger covered it (--ledger-covered), or resolve the key manually"), nil
	}
	repeat := slices.Clone(origin.Repeat)
	for _, h := range c.Origin.Repeat {
		switch i := slices.IndexFunc(repeat, func(stored *Header) bool { return stored.Name == h.Name }); {
		case i < 0:
			repeat = append(repeat, h)
		case repeat[i].Value != h.Value && !c.Force:
			return refused("the key has another value stored for the header " + h.Name + ": leave the header out, or replace the value (--replace) if it was entered wrongly"), nil
		default:
			repeat[i] = h
		}
	}
	if len(repeat) > MaxRepeated {
		return refused("the key would have more than 16 headers"), nil
	}
	origin.Settles, origin.Repeat = true, repeat
	s.rec.Note = &Note{Text: CheckRequested, Time: t.meta.Time}
	return &Outcome{Code: Code_OK, Record: s.rec}, t.save(s)
}
