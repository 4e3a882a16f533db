package fsm

// A node that gets no response sends its command again, with the same request id. That is a "copy".
// Most commands see from the state that they were applied before. For the others, tableDone has an
// entry (Done) under the request id, with the outcome.

// doneTTL is how long a command is remembered, in ms of cluster time. No copy of it takes effect
// after that, because its sender has given up by then (Command.NotAfter).
const doneTTL = 5 * 60 * 1000

// mustRemember reports whether c needs applyOnce: a second copy of it could do harm, and the state
// does not show that the first was applied.
func (t *transaction) mustRemember(c *Command) bool {
	switch c.Kind {
	case Kind_FORGET:
		return true
	case Kind_ADD_UNIQUE, Kind_REMOVE_UNIQUE:
		return len(c.RequestId) == requestIDSize
	case Kind_DELETE_RESOURCE:
		return c.Erase && len(c.RequestId) == requestIDSize // a copy would find no resource, and fail
	case Kind_RESOLVE:
		return c.Retry // it frees the key. Otherwise it records a response, which the state shows
	case Kind_ADMIT, Kind_DISMISS, Kind_CREATE_TOKEN, Kind_ROTATE_TOKEN, Kind_REVOKE_TOKEN:
		return t.meta.FeatureLevel >= CopiesLevel && len(c.RequestId) == requestIDSize // since release 0.3.0 (level.go)
	}
	return false
}

// applyOnce applies c, unless another copy succeeded within doneTTL. Then it returns the outcome of
// that copy, which is a plain OK. A copy that failed is not remembered.
//
// For example, a node sends the command that creates a token, and gets no response. Another operator
// revokes the token. The node sends the command again: it gets OK, and the token stays revoked.
func (t *transaction) applyOnce(c *Command) (*Outcome, error) {
	key := appendDoneKey(nil, c.RequestId)
	remembered, err := readStored[Done](t.batch, key)
	switch {
	case err != nil:
		return nil, err
	case remembered != nil && remembered.ExpiresAt > t.meta.Time:
		return remembered.Outcome, nil
	}
	o, err := t.run(c)
	if err != nil || o.Code != Code_OK {
		return o, err
	}
	if remembered != nil { // expired, and not removed yet
		t.clearDue(remembered.ExpiresAt, key)
	}
	d := &Done{Outcome: done(), ExpiresAt: t.meta.Time + doneTTL}
	t.put(key, d)
	t.setDue(d.ExpiresAt, key, nil) // so EXPIRE removes the entry (expire.go)
	return d.Outcome, nil
}
