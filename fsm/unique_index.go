package fsm

import (
	"bytes"
	"cmp"
	"fmt"
	"iter"
	"slices"

	"github.com/onced/onced/fsm/store"
)

// The index of the unique fields has two tables. tableUnique names one resource for each value: its owner. A
// build may find more resources with that value, from before the field was unique. These duplicates are in
// tableExtra, and keep the value taken. For example, r1, r2 and r3 have the same e-mail address:
//
//	                 tableUnique   tableExtra
//	after the build  r1            r2, r3
//	r1 is deleted    r2            r3
//	r3 is deleted    r2
//	r2 is deleted                  the address is free
//
// An entry counts as absent if its resource has ended. It stays until the sweep after an expiry, and for good if it is
// from below UniqueLevel.

// index adds a value of a resource. It changes nothing if the index has it already. Of two resources, the one with the lower
// id is the older, and becomes the owner: an operator who deletes the duplicates must keep the original.
func (t *transaction) index(f *UniqueField, namespace string, u *Unique, id string) error {
	owner, err := t.view().ownerOf(namespace, u, "")
	if err != nil || owner == id {
		return err
	}
	if owner == "" || id < owner {
		t.setOwner(appendUniqueKey(nil, namespace, u), id)
	}
	if owner == "" {
		return nil
	}
	key := extraKey(namespace, u, max(id, owner))
	listed, err := t.batch.Get(key)
	if err == nil && listed == nil {
		t.batch.Set(key, nil)
		f.Duplicates++
	}
	return err
}

// unindex removes a value of a resource, if the index has it. A duplicate takes the place of an owner.
func (t *transaction) unindex(namespace string, u *Unique, id string) error {
	key := appendUniqueKey(nil, namespace, u)
	owner, err := storedOwner(t.batch, key)
	if err != nil {
		return err
	}
	f := t.meta.UniqueField(u.Field)
	if owner != id {
		return t.dropExtra(f, extraKey(namespace, u, id))
	}
	heir := ""
	if f.GetDuplicates() > 0 { // saves a scan
		for heir, err = range extrasOf(t.batch, namespace, u, owner) { // also one that has expired: its sweep passes the value on
			break
		}
		if err != nil {
			return err
		}
	}
	if heir == "" {
		t.batch.Delete(key)
		return nil
	}
	t.setOwner(key, heir)
	return t.dropExtra(f, extraKey(namespace, u, heir))
}

// dropExtra deletes a key of tableExtra, if it is there. A field that is being removed counts no duplicates, and leaves that to its steps.
func (t *transaction) dropExtra(f *UniqueField, key []byte) error {
	if f.GetDuplicates() == 0 {
		return nil
	}
	listed, err := t.batch.Get(key)
	if listed != nil {
		t.batch.Delete(key)
		f.Duplicates--
	}
	return err
}

// setOwner stores a resource id under a key of tableUnique.
func (t *transaction) setOwner(key []byte, id string) {
	t.value = append(append(t.value[:0], make([]byte, store.HeaderSize)...), id...)
	store.Seal(t.value, key) // fills in the header before the id, with a checksum
	t.batch.Set(key, t.value)
}

// storedOwner returns the resource id that is stored under a key of tableUnique, or "".
func storedOwner(from store.Reader, key []byte) (string, error) {
	value, err := from.Get(key)
	if err != nil || value == nil {
		return "", err
	}
	id, err := store.Unseal(Pair{Key: key, Value: value})
	return string(id), err
}

// extrasOf yields the ids of the duplicates with a value, in ascending order. They are above that of the stored
// owner, so the scan starts there. Below it are the tombstones of all former owners, which the store would read.
func extrasOf(from store.Reader, namespace string, u *Unique, owner string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		prefix := extraKey(namespace, u, "")
		for p, err := range from.Scan(extraKey(namespace, u, owner+"\x00"), extraKey(namespace, u, "\xff")) {
			if !yield(string(bytes.TrimPrefix(p.Key, prefix)), err) {
				return
			}
		}
	}
}

// firstExtra returns the first of extrasOf that exists, other than except, or "".
func (v view) firstExtra(namespace string, u *Unique, owner, except string) (string, error) {
	if f := v.meta.UniqueField(u.Field); f.Enforced() && f.Duplicates == 0 { // saves a scan
		return "", nil
	}
	for id, err := range extrasOf(v.from, namespace, u, owner) {
		if err != nil {
			return "", err
		}
		if exists, err := v.exists(namespace, id); exists && id != except || err != nil {
			return id, err
		}
	}
	return "", nil
}

// ownerOf returns the id of a resource other than except that has a value, or "" if there is none.
func (v view) ownerOf(namespace string, u *Unique, except string) (string, error) {
	owner, err := storedOwner(v.from, appendUniqueKey(nil, namespace, u))
	if err != nil || owner == "" {
		return "", err
	}
	if owner != except {
		if exists, err := v.exists(namespace, owner); exists || err != nil {
			return owner, err
		}
	}
	return v.firstExtra(namespace, u, owner, except)
}

// Owners returns the ids that the index has for a value: the owner, and the first duplicate. They are only
// candidates: a resource may be gone, and release 0.1.0 stored the owner of 1.000000000000000001 under 1.
func (m *Machine) Owners(namespace string, u *Unique) (ids []string, err error) {
	var extra string
	owner, err := storedOwner(m.store, appendUniqueKey(nil, namespace, u))
	if owner != "" {
		extra, err = m.view().firstExtra(namespace, u, owner, "")
	}
	if err != nil {
		return nil, fmt.Errorf("look up unique value: %w", err)
	}
	return slices.DeleteFunc([]string{owner, extra}, func(id string) bool { return id == "" }), nil
}

// Duplicate is a resource that shares a unique value with another one. One that shares several values is listed for each.
type Duplicate struct {
	Namespace, ID string
	Of            string // the id of the value's owner
	Cursor        []byte // continues the list after this element
}

// Duplicates returns up to limit duplicates in a field, and whether there are more. after is the last Cursor of the page before.
func (m *Machine) Duplicates(field string, after []byte, limit int) (listed []Duplicate, more bool, _ error) {
	prefix, to := extraRange(field)
	for p, err := range m.store.Scan(slices.Concat(prefix, after, []byte{0}), to) {
		if err != nil {
			return nil, false, fmt.Errorf("list duplicates: %w", err)
		}
		if len(listed) == limit {
			return listed, true, nil
		}
		namespace, u, id, ok := splitExtraKey(p.Key)
		if !ok {
			return nil, false, store.Corrupt(p.Key, "a duplicate names no resource")
		}
		owner, err := m.view().ownerOf(namespace, u, "")
		exists, failure := m.view().exists(namespace, id)
		if err := cmp.Or(err, failure); err != nil {
			return nil, false, fmt.Errorf("list duplicates: %w", err)
		}
		if exists && owner != id && owner != "" { // otherwise one of the two has just ended
			listed = append(listed, Duplicate{namespace, id, owner, bytes.Clone(p.Key[len(prefix):])})
		}
	}
	return listed, false, nil
}

// HasEntries reports whether the index has a value of a field. It takes two seeks for each namespace with unique values.
func (m *Machine) HasEntries(field string) (bool, error) {
	namespaces, err := m.namesUnder([]byte{tableUnique})
	for _, namespace := range namespaces {
		for _, err := range m.store.Scan(appendName(nil, tableUnique, namespace, field+"\x00"), appendName(nil, tableUnique, namespace, field+"\x01")) {
			return err == nil, err
		}
	}
	return false, err
}
