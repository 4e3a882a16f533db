package fsm

import (
	"bytes"
	"slices"
)

// Keys expire, and resources do not: only DELETE_RESOURCE removes one. While the key lives, a retry of
// the create must still get its response, whose body is stored with the resource. So that body moves to
// the key's record, and expires with it. For example, with a ttl of 24 h:
//
//	Mon 12:00  k creates r1, with the unique email a@example.com
//	Mon 13:00  r1 is deleted. Another key can now create a resource with that email
//	Mon 14:00  a retry of k gets the response of 12:00, and creates nothing
//	Tue 12:00  k expires, and nothing of r1 is left
//
// With Command.Erase, the body is dropped instead, and the retry at 14:00 gets 410.

// deleteResource removes a resource and its unique values. A plain delete is OK also if there is no such resource,
// so a copy of c needs no care. An erasing one is not: an earlier delete may have left the body with the key.
func (t *transaction) deleteResource(c *Command) (*Outcome, error) {
	key := appendName(nil, tableResource, c.Namespace, c.ResourceId)
	resource, err := readStored[Resource](t.batch, key)
	switch {
	case err != nil:
		return nil, err
	case resource == nil && c.Erase:
		return &Outcome{Code: Code_NOT_FOUND}, nil
	case resource == nil:
		return done(), nil
	case c.UniqueVersion != t.meta.UniqueVersion:
		return &Outcome{Code: Code_OUTDATED}, nil
	}
	if err := t.detachRecord(c, resource.Key); err != nil {
		return nil, err
	}
	for _, u := range slices.Concat(resource.Uniques, c.Uniques) { // those of its create, and those that a build has added
		if err := t.unindex(c.Namespace, u, c.ResourceId); err != nil {
			return nil, err
		}
	}
	for _, f := range t.meta.UniqueFields {
		f.Stuck = f.Stuck && !bytes.Equal(f.Cursor, key)
	}
	t.batch.Delete(key)
	if c.Erase {
		t.batch.Erase(key, t.meta.AppliedIndex)
	}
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
	if c.Erase {
		s.rec.Response = NewDroppedResponse(int(s.rec.Response.GetStatus()), nil)
	} else if err := fillBody(t.batch, c.Namespace, s.rec); err != nil {
		return err
	}
	s.rec.ResourceId = ""
	return t.save(s)
}
