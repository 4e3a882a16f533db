package fsm

import "slices"

// Keys expire, and resources do not: only DELETE_RESOURCE removes one. While the key lives, a retry of
// the create must still get its response, whose body is stored with the resource. So that body moves to
// the key's record, and expires with it. For example, with a ttl of 24 h:
//
//	Mon 12:00  k creates r1, with the unique email a@example.com
//	Mon 13:00  r1 is deleted. Another key can now create a resource with that email
//	Mon 14:00  a retry of k gets the response of 12:00, and creates nothing
//	Tue 12:00  k expires, and nothing of r1 is left

// deleteResource removes a resource and its unique values. It is OK also if there is no such resource,
// so a copy of c needs no care.
func (t *transaction) deleteResource(c *Command) (*Outcome, error) {
	key := appendName(nil, tableResource, c.Namespace, c.ResourceId)
	resource, err := readStored[Resource](t.batch, key)
	if err != nil || resource == nil {
		return done(), err
	}
	if err := t.detachRecord(c, resource.Key); err != nil {
		return nil, err
	}
	for _, u := range slices.Concat(resource.Uniques, c.Uniques) {
		uniqueKey := appendUniqueKey(nil, c.Namespace, u)
		owner, err := t.ownerOf(uniqueKey)
		if err != nil {
			return nil, err
		}
		if owner == c.ResourceId { // if the field was not unique at this create, the value may be another's
			t.batch.Delete(uniqueKey)
		}
	}
	t.batch.Delete(key)
	t.meta.Resources--
	return done(), nil
}

// detachRecord makes sure that the record of key no longer refers to the resource that c deletes.
func (t *transaction) detachRecord(c *Command, key string) error {
	s, err := t.slot(c.Namespace, key)
	switch {
	case err != nil:
		return err
	case s.rec == nil && s.was.state != State_ABSENT: // expired, but a reader with an earlier time would still follow it
		return t.remove(s)
	case s.rec.GetResourceId() != c.ResourceId: // the key is gone, or was used again
		return nil
	}
	if err := fillBody(t.batch, c.Namespace, s.rec); err != nil {
		return err
	}
	s.rec.ResourceId = ""
	return t.save(s)
}

// UniqueFields returns the fields of which a namespace has unique values, whatever --unique says today.
// A resource from below DeleteLevel does not list its values, so the sender of DELETE_RESOURCE computes
// them for these fields. It takes one seek for each field.
func (m *Machine) UniqueFields(namespace string) ([]string, error) {
	return m.namesUnder(appendName(nil, tableUnique, namespace, ""))
}
