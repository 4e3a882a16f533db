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
		return c.Erase && len(c.RequestId) == requestIDSize && t.meta.FeatureLevel < FollowLevel // a copy would find no resource, and fail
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
	if o, err := t.remembered(c); o != nil || err != nil {
		return o, err
	}
	o, err := t.run(c)
	if err != nil || o.Code != Code_OK {
		return o, err
	}
	return done(), t.remember(c, done(), t.meta.Time+doneTTL)
}

// remembered returns the outcome of an earlier copy of c, or nil.
func (t *transaction) remembered(c *Command) (*Outcome, error) {
	t.keyBuffer = appendDoneKey(t.keyBuffer[:0], c.RequestId)
	d, err := readStored[Done](t.batch, t.keyBuffer)
	if d.GetExpiresAt() <= t.meta.Time {
		return nil, err
	}
	return d.Outcome, nil
}

func (t *transaction) remember(c *Command, o *Outcome, until int64) error {
	key := appendDoneKey(nil, c.RequestId)
	old, err := readStored[Done](t.batch, key)
	if old != nil { // expired, and not removed yet
		t.clearDue(old.ExpiresAt, key)
	}
	t.put(key, &Done{Outcome: o, ExpiresAt: until})
	t.setDue(until, key, nil) // so EXPIRE removes the entry (expire.go)
	return err
}
