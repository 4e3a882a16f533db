package fsm

// deleteResource applies DELETE_RESOURCE, which ends a resource (end.go). It is OK also if the resource has
// ended before, so a copy of c needs no care.
//
// With Command.Erase the row goes at once, and retries of the create get 410. An erase is OK only if the data is
// certainly gone. Without a row, that takes an End (removeRow), or an id that this cluster has issued in this namespace (id.go).
func (t *transaction) deleteResource(c *Command) (*Outcome, error) {
	r, err := readRow(t.batch, c.Namespace, c.ResourceId)
	indexed := r.resource != nil && !r.end.retired()
	switch {
	case err != nil:
		return nil, err
	case indexed && c.UniqueVersion != t.meta.UniqueVersion: // c may lack values (unique.go)
		return &Outcome{Code: Code_OUTDATED}, nil
	case t.meta.FeatureLevel < FollowLevel:
		return t.deleteWithCopy(c, r)
	case !c.Erase && indexed:
		return done(), t.endRow(r, c.Uniques)
	case !c.Erase:
		return done(), nil
	case r.resource == nil:
		t.batch.Erase(r.key, t.meta.AppliedIndex) // the store's files may still have the row
		if r.end == nil && !t.meta.hasIssued(c.Namespace, c.ResourceId) {
			return &Outcome{Code: Code_NOT_FOUND}, nil
		}
		return done(), nil
	}
	if err := t.detachRecord(r, true /* erase */); err != nil {
		return nil, err
	}
	return done(), t.eraseRow(r, c.Uniques)
}

// eraseRow removes a row, and has it purged from the store's files. No record may refer to it afterwards.
func (t *transaction) eraseRow(r row, built []*Unique) error {
	t.removeRow(r)
	t.batch.Erase(r.key, t.meta.AppliedIndex)
	if r.end.retired() {
		return nil
	}
	return t.retire(r, built)
}

// detachRecord makes sure that no record refers to a row. The record of its create gets a copy of the body, unless erase is set.
func (t *transaction) detachRecord(r row, erase bool) error {
	s, err := t.slot(r.namespace(), r.resource.Key)
	switch {
	case err != nil:
		return err
	case s.rec == nil && s.was.state != State_ABSENT: // expired, but a reader with an earlier time would still follow it
		return t.remove(s)
	case s.rec.GetResourceId() != r.resource.Id: // the key is gone, or was used again
		return nil
	case erase:
		s.rec.Response = NewDroppedResponse(int(s.rec.Response.GetStatus()), nil)
	default:
		s.rec.Fill(r.resource)
	}
	s.rec.ResourceId = ""
	return t.save(s)
}
