package fsm

import (
	"bytes"
	"encoding/json/jsontext"
	"fmt"
)

// create applies POST /create, where onced itself stores a resource and no service is involved. It
// needs no claim: one batch writes the resource, the values of its unique fields (unique.go), and the
// completed record with the response.
func (t *transaction) create(c *Command) (*Outcome, error) {
	s, err := t.slot(c.Namespace, c.Key) // s.rec is the key's record, or nil
	switch {
	case err != nil:
		return nil, err
	case s.rec == nil:
		return t.createFresh(s, c)
	case s.rec.ReusedBy(c): // with other data, or through another API
		return s.rec.RefuseReuse(c), nil
	case s.rec.State != State_COMPLETED: // it stands in for a lost record (salvage.go)
		return t.reportUnknown(s)
	case !bytes.Equal(s.rec.RequestId, c.RequestId): // a client's retry
		return t.replay(s)
	}
	// c itself made this record: its node got no response, and sent the command again.
	return &Outcome{Code: Code_CREATED, Record: s.rec}, fillBody(t.batch, c.Namespace, s.rec)
}

// createFresh runs a create whose key has no record. If another resource has one of its unique
// values, the recorded response is a 409.
func (t *transaction) createFresh(s slot, c *Command) (*Outcome, error) {
	if c.UniqueVersion != t.meta.UniqueVersion { // c may lack values (unique.go)
		return &Outcome{Code: Code_OUTDATED}, nil
	}
	owner, field, err := t.duplicateOf(c)
	if err != nil {
		return nil, err
	}
	if owner != "" {
		s.rec = t.completedRecord(c, t.duplicateResponse(owner, field))
		return &Outcome{Code: Code_CREATED, Record: s.rec}, t.save(s) // the record is created, but no resource
	}
	// The resource exists already if c was applied before, and that record has since expired.
	t.keyBuffer = appendName(t.keyBuffer[:0], tableResource, c.Namespace, c.ResourceId)
	old, err := readStored[Resource](t.batch, t.keyBuffer)
	switch {
	case err != nil:
		return nil, err
	case old == nil:
		t.addResource(c)
	case old.Key != c.Key || old.Encoding != c.Response.Encoding || !bytes.Equal(old.Body, c.Response.Body):
		return refused("another resource has this id"), nil
	}
	r := c.Response // recorded without its body, which is stored with the resource
	s.rec = t.completedRecord(c, &Response{Status: r.Status, Headers: r.Headers, Encoding: r.Encoding, Size: r.Size, Digest: r.Digest})
	s.rec.ResourceId = c.ResourceId
	if err := t.save(s); err != nil {
		return nil, err
	}
	s.rec.Response = c.Response // the outcome has the body
	return &Outcome{Code: Code_CREATED, Record: s.rec}, nil
}

// completedRecord returns the record of a request that gets its response at once, without a claim.
func (t *transaction) completedRecord(c *Command, response *Response) *Record {
	rec := &Record{
		Surface:           c.Surface,           // the API that the key is used with
		Fingerprint:       c.Fingerprint,       // a hash that tells a retry from another request
		FormerFingerprint: c.FormerFingerprint, // a second hash that identifies the same request
		Fence:             t.nextFence(),
		Attempt:           1,
		RequestId:         c.RequestId, // identifies the command, and its copies
		Ttl:               c.Ttl,
		CreatedAt:         t.meta.Time,
	}
	rec.becomeCompleted(t.meta, response)
	return rec
}

// duplicateOf returns the id of another resource that has a unique value of c, and the field of that value, or "".
// The resource of c itself may exist already, and does not count.
func (t *transaction) duplicateOf(c *Command) (id, field string, _ error) {
	for _, u := range c.Uniques {
		if id, err := ownerOf(t.batch, c.Namespace, u); id != "" && id != c.ResourceId || err != nil {
			return id, u.Field, err
		}
	}
	return "", "", nil
}

// addResource stores the resource and its unique values. The buffer t.keyBuffer must hold the key of
// the resource in the store.
func (t *transaction) addResource(c *Command) {
	resource := &Resource{Body: c.Response.Body, Encoding: c.Response.Encoding, Size: c.Response.Size, CreatedAt: t.meta.Time, Key: c.Key}
	if t.meta.FeatureLevel >= DeleteLevel {
		resource.Uniques = c.Uniques
	}
	t.put(t.keyBuffer, resource)
	t.meta.Resources++
	for _, u := range c.Uniques {
		t.keyBuffer = appendUniqueKey(t.keyBuffer[:0], c.Namespace, u)
		t.setOwner(t.keyBuffer, c.ResourceId)
	}
}

// duplicateResponse is the response to a create with a value that resource id already has in a unique field.
func (t *transaction) duplicateResponse(id, field string) *Response {
	members := fmt.Appendf(nil, `,"resource_id":"%s"`, id)
	if t.meta.FeatureLevel >= UniqueLevel {
		members, _ = jsontext.AppendQuote(append(members, `,"field":`...), field) // the error only reports replaced bytes
	}
	return refusal("duplicate-resource", "A resource with the same unique field exists", "another resource has the same value of a unique field", string(members))
}
