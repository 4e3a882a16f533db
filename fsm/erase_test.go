package fsm

import (
	"bytes"
	"testing"
)

func erase(fence uint64, changes ...change) *Command {
	return command(Kind_ERASE, "erase", append([]change{fenced(fence)}, changes...))
}

func TestAnErasedKeyHasNoResponseAndDoesNotRunAgain(t *testing.T) {
	r := newCallerRig(t)
	r.expect(erase(1), Code_NOT_FOUND)
	r.expect(claim("A"), Code_GRANTED)
	r.expect(erase(1), Code_IN_FLIGHT)
	r.at(1000).expect(erase(1), Code_REFUSED) // its lease has expired
	completion := complete(1, "")
	completion.Response = NewResponse(201, []*Header{{Name: "Location", Value: "/customers/ann"}}, []byte("ann"))
	r.expect(completion, Code_OK)
	until := r.lookup("k").ExpiresAt
	r.expect(erase(2), Code_STALE_FENCE)
	r.at(2000).expect(erase(1), Code_OK)
	r.expect(erase(1), Code_OK)
	r.expect(completion, Code_STALE_FENCE) // a late copy does not bring it back
	rec := r.expect(claim("B"), Code_REPLAY).Record
	if stored := encode(t, r.lookup("k")); !rec.Response.BodyDropped || rec.Response.Status != 201 || len(rec.Response.Digest) > 0 || rec.ExpiresAt != until || bytes.Contains(stored, []byte("ann")) {
		t.Errorf("a retry gets %v, and stored is %q", rec, stored)
	}
	if _, w, err := ReadWithdrawn(entry(t, r.now, erase(1))); err != nil || len(w.Keys) != 1 {
		t.Errorf("a node that starts would replay it: %v, %v", w, err)
	}
	r.recount()
}
