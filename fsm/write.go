package fsm

import "cmp"

// These commands change a record after the claim. Each names the fence of its claim. If another claim
// has replaced that one, the command changes nothing.

// withFence applies c if the record of its key still has the fence that c names. A record can outlast its
// RELEASE (see release). It then has no holder, so only commands of operators are applied to it.
func (t *transaction) withFence(c *Command, apply func(slot, *Command) (*Outcome, error)) (*Outcome, error) {
	s, err := t.slot(c.Namespace, c.Key)
	byOperator := c.Kind == Kind_RESOLVE || c.Withdraws() // Withdraws: FORGET or ERASE
	switch {
	case err != nil:
		return nil, err
	case s.rec != nil && s.rec.Fence == c.Fence && (byOperator || !s.rec.Released):
		return apply(s, c)
	case s.rec == nil && byOperator:
		return &Outcome{Code: Code_NOT_FOUND}, nil
	case c.Kind == Kind_RELEASE && c.Fence != 0 && c.Fence <= t.meta.Fence:
		return done(), nil // new claims get fences above meta.Fence, so this is an old one, gone already
	}
	return stale(), nil
}

// renew extends a lease that has not expired. It never shortens it. If c names no lease, the new
// one is as long as the one that was granted.
func (t *transaction) renew(s slot, c *Command) (*Outcome, error) {
	if !s.rec.inFlight(t.meta.Time) {
		return stale(), nil
	}
	o := &Outcome{Code: Code_OK, Record: s.rec}
	until := t.meta.Time + cmp.Or(c.Lease, s.rec.Lease)
	if until <= s.rec.LeaseExpiresAt && s.rec.Delivered { // nothing would change
		return o, nil
	}
	s.rec.Delivered = true // Delivered means that the grant has reached its holder. A renewal proves that
	s.rec.LeaseExpiresAt = max(until, s.rec.LeaseExpiresAt)
	return o, t.save(s)
}

// complete records the response, even if the lease has expired. The work was done, and the fence is
// the current one, so no other attempt was granted the key. If the same response was recorded
// before, the outcome is that of the first time. A different response is stale.
func (t *transaction) complete(s slot, c *Command) (*Outcome, error) {
	o := &Outcome{Code: Code_OK, Record: s.rec}
	switch {
	case s.rec.State != State_COMPLETED:
		s.rec.becomeCompleted(t.meta, c.Response)
		if c.NoPurchase {
			s.rec.dropPurchase()
		}
		return o, t.save(s)
	case s.rec.Response.same(c.Response):
		return o, fillBody(t.batch, s.namespace, s.rec) // the body of a resource is stored apart from the record
	}
	return stale(), nil
}

// release frees the key, and usually removes the record. But if this attempt or an earlier one may have
// done the work, the record stays, with MaybeRan (mayberan.go). Below CallerLevel (level.go) there
// is no MaybeRan. It then stays only if an earlier attempt may have run, and it names a purchase. So a
// duplicate under another key is noticed (same.go).
//
// With c.Undelivered, a node releases a grant that it could not deliver. A retry of the client may have got
// the same grant, though. If Record.Delivered or Record.Failed shows that, the claim stays.
func (t *transaction) release(s slot, c *Command) (*Outcome, error) {
	switch {
	case s.rec.State == State_COMPLETED:
		return stale(), nil
	case c.Undelivered && (s.rec.Delivered || s.rec.Failed):
		return stale(), nil
	case t.meta.FeatureLevel >= CallerLevel && s.rec.staysAfterRelease(c, t.meta.Time):
		s.rec.becomeReleased(t.meta.Time)
		return done(), t.save(s)
	case s.rec.MayHaveRun() && s.rec.listing().purchase != "": // only below the feature level CallerLevel
		_, err := t.fail(s, c)
		return done(), err
	}
	return done(), t.remove(s)
}

// fail records that the holder of the claim does not know the outcome of its work.
func (t *transaction) fail(s slot, _ *Command) (*Outcome, error) {
	if s.rec.State == State_COMPLETED {
		return stale(), nil
	}
	o := &Outcome{Code: Code_OK, Record: s.rec}
	if s.rec.Failed {
		return o, nil
	}
	s.rec.Failed = true
	if s.rec.State == State_CLAIMED {
		s.rec.becomeUnknown(t.meta.Time)
	}
	return o, t.save(s)
}

// note stores the service's response to the last outcome check of a claim.
func (t *transaction) note(s slot, c *Command) (*Outcome, error) {
	if s.rec.State == State_COMPLETED {
		return stale(), nil
	}
	if c.Origin != nil && t.meta.FeatureLevel >= PaymentLevel {
		return t.requestCheck(s, c)
	}
	if c.SeenAt != 0 && s.rec.CheckWasRequested() && s.rec.Note.Time > c.SeenAt { // see NoteOfCheck
		return &Outcome{Code: Code_OK, Record: s.rec}, nil
	}
	s.rec.Note = &Note{Text: truncate(c.Note), Time: t.meta.Time}
	return &Outcome{Code: Code_OK, Record: s.rec}, t.save(s)
}

// resolve settles an unknown outcome: it records the response, or lets the next claim run.
func (t *transaction) resolve(s slot, c *Command) (*Outcome, error) {
	switch {
	case s.rec.inFlight(t.meta.Time):
		return &Outcome{Code: Code_IN_FLIGHT, Record: s.rec}, nil
	case !c.Retry:
		return t.complete(s, c)
	case s.rec.State == State_COMPLETED:
		return stale(), nil
	}
	return done(), t.remove(s)
}

// forget removes a record in any state, but a claim in flight only if c.Force is set. A resource
// that was created under the key stays, with its unique values, unless its row was kept only for this record.
func (t *transaction) forget(s slot, c *Command) (*Outcome, error) {
	if s.rec.inFlight(t.meta.Time) && !c.Force {
		return &Outcome{Code: Code_IN_FLIGHT, Record: s.rec}, nil
	}
	if s.rec.ResourceId != "" {
		r, err := readRow(t.batch, s.namespace, s.rec.ResourceId)
		if err != nil {
			return nil, err
		}
		if r.end.retired() {
			t.removeRow(r)
		}
	}
	return done(), t.remove(s)
}

// erase drops the headers and the body of a response, and its digest, from which a short body could
// be guessed. The record stays until it expires, with the status, so the request does not run again.
// The 409 of a cancelled or duplicate request (withheld.go) has no data of the service, and is not erased.
func (t *transaction) erase(s slot, _ *Command) (*Outcome, error) {
	o := &Outcome{Code: Code_OK, Record: s.rec}
	switch {
	case s.rec.inFlight(t.meta.Time):
		return &Outcome{Code: Code_IN_FLIGHT, Record: s.rec}, nil
	case s.rec.State != State_COMPLETED:
		return refused("the key has no response yet, and may get one when it is settled: settle it first"), nil
	case s.rec.Withheld != Withheld_NOT_WITHHELD:
		return o, nil
	case s.rec.ResourceId != "":
		r, err := readRow(t.batch, s.namespace, s.rec.ResourceId)
		if err != nil || !r.end.reached(t.meta.Time) {
			return refused("the response is a resource of POST /create, so delete that first: DELETE /resources/" + s.rec.ResourceId), err
		}
		if err := t.eraseRow(r, nil); err != nil {
			return nil, err
		}
		s.rec.ResourceId = ""
	case s.rec.Surface == Surface_SURFACE_CREATE: // it may be a copy of a resource whose id is no longer known (release019.go)
		t.batch.Erase(appendName(nil, tableResource, s.namespace, ""), t.meta.AppliedIndex)
	}
	t.batch.Erase(t.recordKey, t.meta.AppliedIndex)
	s.rec.Response = NewDroppedResponse(int(s.rec.Response.GetStatus()), nil)
	return o, t.save(s)
}
