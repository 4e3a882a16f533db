package fsm

import "bytes"

// This file has creates and deletes as they are below FollowLevel: in the logs of releases up to 0.19.0, and
// during an upgrade from them. The sender of a create chooses the id, and a delete moves the resource's body to the
// record of its key, where retries of the create find it.

// NewCreatedResponse returns Command.Response for a create with this id.
func NewCreatedResponse(id string, data []byte) *Response {
	return NewResponse(statusCreated, createdHeaders(id), encodeResource(id, data))
}

// createWithID runs a create whose key has no record. The resource exists already if c was applied before, and
// that record has since expired. From FollowLevel on, only such a copy is accepted.
func (t *transaction) createWithID(s slot, c *Command) (*Outcome, error) {
	old, err := readRow(t.batch, c.Namespace, c.ResourceId)
	if err != nil {
		return nil, err
	}
	if c.UniqueVersion != t.meta.UniqueVersion || t.meta.FeatureLevel >= FollowLevel && (old.resource == nil || old.end != nil) {
		return &Outcome{Code: Code_OUTDATED}, nil
	}
	owner, field, err := t.otherOwner(c)
	if err != nil {
		return nil, err
	}
	if owner != "" {
		s.rec = t.completedRecord(c, t.duplicateResponse(owner, field))
		return &Outcome{Code: Code_CREATED, Record: s.rec}, t.save(s) // the record is created, but no resource
	}
	r := c.Response
	if old.resource == nil {
		t.addResource(c, c.ResourceId, &Resource{Body: r.Body, Encoding: r.Encoding, Size: r.Size})
	} else if old.resource.Key != c.Key || old.resource.Encoding != r.Encoding || !bytes.Equal(old.resource.Body, r.Body) {
		return refused("another resource has this id"), nil
	}
	s.rec = t.completedRecord(c, &Response{Status: r.Status, Headers: r.Headers, Encoding: r.Encoding, Size: r.Size, Digest: r.Digest})
	s.rec.ResourceId = c.ResourceId
	if err := t.save(s); err != nil {
		return nil, err
	}
	s.rec.Response = r // the outcome has the body
	return &Outcome{Code: Code_CREATED, Record: s.rec}, nil
}

// otherOwner returns a resource that owns a unique value of c, and the field of that value. Unlike
// refuseDuplicate, it ignores the duplicates of a value that the resource of c owns.
func (t *transaction) otherOwner(c *Command) (id, field string, _ error) {
	for _, u := range c.Uniques {
		if id, err := t.view().ownerOf(c.Namespace, u, ""); id != "" && id != c.ResourceId || err != nil {
			return id, u.Field, err
		}
	}
	return "", "", nil
}

// deleteWithCopy removes a row at once. An erase fails without one: an earlier delete may have left the body with the key.
func (t *transaction) deleteWithCopy(c *Command, r row) (*Outcome, error) {
	switch {
	case r.resource == nil && c.Erase:
		return &Outcome{Code: Code_NOT_FOUND}, nil
	case r.resource == nil:
		return done(), nil
	}
	if err := t.detachRecord(r, c.Erase); err != nil {
		return nil, err
	}
	if c.Erase {
		t.batch.Erase(r.key, t.meta.AppliedIndex)
	}
	t.removeRow(r)
	return done(), t.retire(r, c.Uniques)
}
