package fsm

import (
	"bytes"
	"slices"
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

// marking is a store that notes what its batches ask it to purge.
type marking struct {
	Store
	prefixes *[]string
}

type markingBatch struct {
	Batch
	prefixes *[]string
}

func (s marking) Batch() Batch { return markingBatch{s.Store.Batch(), s.prefixes} }

func (b markingBatch) Erase(prefix []byte, serial uint64) {
	*b.prefixes = append(*b.prefixes, string(prefix))
	b.Batch.Erase(prefix, serial)
}

// In a small store Pebble soon compacts everything, so a search of its files would miss an erase that asks for no purge.
func TestAnEraseHasTheRowPurgedHoweverItsResourceEnded(t *testing.T) {
	for name, end := range map[string]func(r *rig, id string){
		"it exists": func(*rig, string) {},
		"deleted":   func(r *rig, id string) { r.do(deleteResource(id)) },
		"replaced":  func(r *rig, id string) { r.do(stores("b", replacing(id))) },
		"expired":   func(r *rig, _ string) { r.at(2000).do(expire(9)) },
		"swept":     func(r *rig, _ string) { r.at(20_000).apply(expire(9), expire(9)) },
	} {
		var purged []string
		r := newRigAt(t, FollowLevel)
		r.store = marking{r.store, &purged}
		r.reopen()
		id := r.idOf(stores("a", lasting(1000)))
		end(r, id)
		r.expect(deleteResource(id, erasing), Code_OK)
		if !slices.Contains(purged, string(appendName(nil, tableResource, "ns", id))) {
			t.Errorf("%s: purged are %q", name, purged)
		}
	}
}
