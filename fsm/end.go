package fsm

import (
	"bytes"
	"slices"

	"github.com/onced/onced/fsm/store"
)

// A resource ends when it expires, or is deleted or replaced. From then on no read and no unique check sees it. But while
// its key lives, a retry of the create must get its response, so the resource's row stays. The end is a small row of
// its own (End), so that setting it does not write the body again. With a ttl of 24 h:
//
//	Mon 12:00  k creates r1, which expires in 10 minutes     End{At: 12:10}
//	Mon 12:10  r1 has ended, and its unique values are free
//	soon after the sweep retires r1                          End{At: 12:10, KeptUntil: Tue 12:00}
//	Mon 14:00  a retry of k gets the response of 12:00
//	Tue 12:00  the sweep removes the record of k, and then r1 with its End
//
// To retire a resource is to take it out of the index and the count. A delete or a replace does that at once.

func (x *End) retired() bool { return x.GetKeptUntil() != 0 }

// reached reports whether the resource has ended at now. x may be nil.
func (x *End) reached(now int64) bool { return x != nil && (x.At <= now || x.retired()) }

// due returns the entry of the due index for the End of the resource with this key. The entry names the resource until
// that is retired, and then the End. So a salvage can tell from it what a lost End said.
func (x *End) due(resource []byte) (at int64, target []byte) {
	if x.retired() {
		return x.KeptUntil, endKey(resource)
	}
	return x.At, resource
}

// putEnd stores an End, and its entry in the due index.
func (t *transaction) putEnd(resource []byte, end *End) {
	t.put(endKey(resource), end)
	at, target := end.due(resource)
	t.setDue(at, target, nil)
	t.meta.Ends++
}

// endRow retires a resource, and keeps its row for as long as the record of its create is stored. built has
// the unique values that builds may have added.
func (t *transaction) endRow(r row, built []*Unique) error {
	rec, err := readStored[Record](t.batch, appendName(nil, tableRecord, r.namespace(), r.resource.Key))
	if err != nil {
		return err
	}
	if rec.GetResourceId() == r.resource.Id {
		t.removeEnd(r)
		t.putEnd(r.key, &End{At: t.meta.Time, KeptUntil: max(rec.ExpiresAt+1, t.meta.Time)}) // +1: the record is swept first
	} else {
		t.removeRow(r)
	}
	return t.retire(r, built)
}

// retire takes a resource out of the index and the count.
func (t *transaction) retire(r row, built []*Unique) error {
	for _, u := range slices.Concat(r.resource.Uniques, r.end.GetUniques(), built) {
		if err := t.unindex(r.namespace(), u, r.resource.Id); err != nil {
			return err
		}
	}
	for _, f := range t.meta.UniqueFields {
		f.Stuck = f.Stuck && !bytes.Equal(f.Cursor, r.key)
	}
	t.meta.Resources--
	return nil
}

// removeRow removes a resource. An id from below FollowLevel keeps an End for good, by which an erase knows that no
// record has a copy (release019.go).
func (t *transaction) removeRow(r row) {
	t.batch.Delete(r.key)
	t.removeEnd(r)
	if !r.resource.DataOnly && t.meta.FeatureLevel >= FollowLevel {
		t.put(endKey(r.key), &End{At: t.meta.Time})
	}
}

func (t *transaction) removeEnd(r row) {
	if r.end != nil {
		t.batch.Delete(endKey(r.key))
		t.clearDue(r.end.due(r.key))
	}
}

// noteBuilt stores the values that a build has indexed in a field, if the resource expires. A delete gets such
// values from its sender, but a sweep has nobody who could parse the data.
func (t *transaction) noteBuilt(namespace, id, field string, values []*Unique) error {
	key := endKey(appendName(nil, tableResource, namespace, id))
	end, err := readStored[End](t.batch, key)
	if end != nil {
		outdated := func(u *Unique) bool { return u.Field == field || !t.meta.UniqueField(u.Field).Enforced() }
		end.Uniques = append(slices.DeleteFunc(end.Uniques, outdated), values...)
		t.put(key, end)
	}
	return err
}

// An EXPIRE ends early once the resources that it has swept weigh maxSwept, since all later entries wait for it.
// A resource weighs its size, and valueWeight for each of its unique values.
const maxSwept, valueWeight = 16 << 20, 1 << 10

// sweepResource handles an entry of the due index that End.due has returned.
func (t *transaction) sweepResource(at int64, target []byte) error {
	key, retired := splitEndKey(target)
	name := splitName(key)
	r, err := readRow(t.batch, name.Namespace, name.Key)
	if err != nil {
		return err
	}
	if r.resource == nil || r.end == nil || retired != r.end.retired() || at != max(r.end.At, r.end.KeptUntil) {
		return store.Corrupt([]byte{tableDue}, "it names no resource that is due then")
	}
	t.swept += r.resource.Size
	if retired {
		t.removeRow(r)
		return nil
	}
	t.swept += valueWeight * int64(len(r.resource.Uniques)+len(r.end.Uniques))
	return t.endRow(r, nil)
}
