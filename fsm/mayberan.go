package fsm

import "bytes"

// With the policy on_lapse: RETRY, a key is granted again although an attempt may have done the work.
// If a later attempt does nothing, the first may still have run. So the record gets MaybeRan:
//
//	12:00:00  attempt 1 charges the card, and its process dies
//	12:00:15  its lease expires. MaybeRan is set
//	12:00:20  attempt 2 cannot reach the bank, and releases the key. The record stays
//	12:00:30  CANCEL returns OUTCOME_UNKNOWN, and a duplicate under another key is refused
//	12:00:40  attempt 3 is granted: MaybeRan blocks no claim
//
// Three things set MaybeRan: an expired lease, a FAIL, and a RELEASE with may_have_run. It is removed
// only with the record: after the ttl, by RESOLVE with retry, or by FORGET.

// MayHaveRun reports whether an attempt before the current one may have done the work. Releases up to
// 0.3.0 did not store it. In their records, a second attempt under RETRY shows the same.
func (x *Record) MayHaveRun() bool {
	return x.GetMaybeRan() || x.GetAttempt() > 1 && x.OnLapse == OnLapse_RETRY
}

// staysAfterRelease reports whether c, a RELEASE, must keep the record, with MaybeRan. It must if this
// attempt or an earlier one may have run. Under RETRY, that includes an attempt that has lost its lease,
// unless its grant never reached the client (c.Undelivered): then no work was done.
func (x *Record) staysAfterRelease(c *Command, now int64) bool {
	leaseLost := x.OnLapse == OnLapse_RETRY && !x.inFlight(now) && !c.Undelivered
	return leaseLost || c.MayHaveRun || x.MayHaveRun()
}

// becomeReleased frees a key that may have run. The record stays, UNKNOWN as after a FAIL, but blocks no claim.
func (x *Record) becomeReleased(now int64) {
	if x.State == State_CLAIMED {
		x.becomeUnknown(now)
	}
	x.MaybeRan, x.Released, x.Failed, x.OnLapse = true, true, true, OnLapse_RETRY // RETRY grants the next claim
	// The gateway stops its outcome checks: their result would cover only the last attempt.
	if x.Origin != nil {
		x.Origin.Settles, x.Origin.Repeat = false, nil
	}
}

// freeFor reports whether c may claim a released key although its request differs from that of x. For
// example, a webhook that got a 500 may come again with another timestamp in its body.
//
// The earlier request may have run, so the new record must still stop its duplicates. To stop one under
// another key, c must name the same purchase (same.go). To stop one under a renewed access token, the
// record keeps the old fingerprint in Subject.Earlier (subject.go), which must not be full.
func (x *Record) freeFor(c *Command) bool {
	return x.Released && bytes.Equal(x.Purchase.GetId(), c.Same.GetPurchase()) && len(x.Subject.GetEarlier()) < maxEarlier
}
