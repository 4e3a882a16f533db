package fsm

import (
	"bytes"
	"cmp"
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
	case s.rec == nil && c.Resource == nil:
		return t.createWithID(s, c)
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
	o := &Outcome{Code: Code_CREATED, Record: s.rec}
	if c.Resource != nil {
		return o, nil
	}
	return o, fillBody(t.batch, c.Namespace, s.rec)
}

// createFresh runs a create whose key has no record. A ttl can be shorter than the time in which copies of c
// arrive (copies.go). Then the record does not suffice to recognize them, so c is remembered too.
func (t *transaction) createFresh(s slot, c *Command) (*Outcome, error) {
	if o, err := t.remembered(c); o != nil || err != nil {
		return o, err
	}
	if t.meta.FeatureLevel < FollowLevel || c.UniqueVersion != t.meta.UniqueVersion { // c may lack values (unique.go)
		return &Outcome{Code: Code_OUTDATED}, nil
	}
	id, response, err := t.storeResource(c)
	if err != nil {
		return nil, err
	}
	s.rec = t.completedRecord(c, response)
	s.rec.ResourceId, s.joinsList = id, true
	o := &Outcome{Code: Code_CREATED, Record: s.rec}
	if lastCopy := min(cmp.Or(c.NotAfter, t.meta.Time+doneTTL), maxTime); s.rec.Expired(lastCopy) {
		err = t.remember(c, o, lastCopy+1)
		t.meta.Ends++
	}
	return o, cmp.Or(err, t.save(s))
}

// storeResource stores the resource of c, and ends the one that it replaces. It returns the id, and the response
// without what follows from the id and the data (Record.Fill). Or it changes nothing, and returns only a 409.
func (t *transaction) storeResource(c *Command) (id string, _ *Response, err error) {
	var old row
	if c.Replaces != "" {
		if old, err = readRow(t.batch, c.Namespace, c.Replaces); err != nil || !old.exists(t.meta.Time) {
			return "", goneResponse(c.Replaces), err
		}
	}
	if refusal, err := t.refuseDuplicate(c, c.Replaces); refusal != nil || err != nil {
		return "", refusal, err
	}
	if c.Replaces != "" {
		if err := t.endRow(old, c.ReplacedUniques); err != nil {
			return "", nil, err
		}
	}
	id, data := t.newID(c), c.Resource
	t.addResource(c, id, &Resource{Body: data.Body, Encoding: data.Encoding, Size: data.Size, DataOnly: true})
	if feed := FeedOf(c.Namespace); len(t.changed) == 0 || t.changed[len(t.changed)-1] != feed {
		t.changed = append(t.changed, feed)
	}
	response := &Response{Status: statusCreated, Size: data.Size}
	if c.ExpiresIn != 0 {
		end := &End{At: min(t.meta.Time+c.ExpiresIn, maxTime)}
		t.putEnd(appendName(nil, tableResource, c.Namespace, id), end)
		response.Headers = []*Header{ExpiryHeader(end.At)}
	}
	return id, response, nil
}

// addResource stores the resource of c, and its unique values.
func (t *transaction) addResource(c *Command, id string, resource *Resource) {
	resource.CreatedAt, resource.Key = t.meta.Time, c.Key
	if t.meta.FeatureLevel >= DeleteLevel {
		resource.Uniques = c.Uniques
	}
	t.keyBuffer = appendName(t.keyBuffer[:0], tableResource, c.Namespace, id)
	t.put(t.keyBuffer, resource)
	t.meta.Resources++
	for _, u := range c.Uniques {
		t.keyBuffer = appendUniqueKey(t.keyBuffer[:0], c.Namespace, u)
		t.setOwner(t.keyBuffer, id)
	}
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

// refuseDuplicate returns the 409 for c if a resource other than except has one of its unique values, and otherwise nil.
func (t *transaction) refuseDuplicate(c *Command, except string) (*Response, error) {
	for _, u := range c.Uniques {
		if id, err := t.view().ownerOf(c.Namespace, u, except); id != "" || err != nil {
			return t.duplicateResponse(id, u.Field), err
		}
	}
	return nil, nil
}

// duplicateResponse is the response to a create with a value that resource id already has in a unique field.
func (t *transaction) duplicateResponse(id, field string) *Response {
	members := fmt.Appendf(nil, `,"resource_id":"%s"`, id)
	if t.meta.FeatureLevel >= UniqueLevel {
		members, _ = jsontext.AppendQuote(append(members, `,"field":`...), field) // the error only reports replaced bytes
	}
	return refusal("duplicate-resource", "A resource with the same unique field exists", "another resource has the same value of a unique field", string(members))
}

// goneResponse is the response to a replace of resource id, which does not exist.
func goneResponse(id string) *Response {
	return refusal("resource-gone", "The resource to replace does not exist",
		"the resource was deleted or replaced, has expired, or never existed in this namespace", fmt.Sprintf(`,"resource_id":"%s"`, id))
}
