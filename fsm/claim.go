package fsm

import (
	"bytes"
	"cmp"
)

// claim decides who may run under a key. s has the key's record, or none. Clients rely on the order
// of the cases: for example, a key that is reused for another request gives KEY_REUSED, also while
// the first request is in flight. copies.go explains what a copy is.
//
// copies.go explains copies. // Two checks can still refuse a new grant: grantUnlessOtherToken if the request may have run under
// another access token (subject.go), and grantUnlessDuplicate if it repeats a purchase (same.go).
func (t *transaction) claim(s slot, c *Command) (*Outcome, error) {
	rec, now := s.rec, t.meta.Time
	isCopy := rec != nil && bytes.Equal(rec.RequestId, c.RequestId)
	// A gateway still follows the rules of 0.1.0, but the cluster was upgraded: see withRequestRecord.
	outdated := c.Surface == Surface_SURFACE_GATEWAY && c.Level < SpellingLevel && t.meta.FeatureLevel >= SpellingLevel
	switch {
	case outdated && !isCopy: // a copy may pass: its original was granted before the upgrade
		return &Outcome{Code: Code_OUTDATED}, nil
	case rec == nil:
		return t.grantUnlessOtherToken(s, c, t.grantUnlessDuplicate)
	case rec.ReusedBy(c) && !rec.freeFor(c): // a released key may be free for another request (mayberan.go)
		return rec.RefuseReuse(c), nil
	case rec.State == State_COMPLETED:
		return t.claimCompleted(s, c)
	case rec.inFlight(now) && isCopy:
		return &Outcome{Code: Code_GRANTED, Record: rec}, nil
	case rec.inFlight(now) && c.AttemptId != "" && rec.AttemptId == c.AttemptId:
		return t.grantAgain(s)
	case rec.inFlight(now):
		return &Outcome{Code: Code_IN_FLIGHT, Record: rec}, nil
	// From here on, the lease has expired, or the attempt has reported an unknown outcome (Failed).
	case rec.OnLapse == OnLapse_RETRY:
		return t.grantUnlessOtherToken(s, c, t.takeOver)
	// A copy shows that its node never got the grant. So the work has not begun, and may be granted again.
	// But Delivered and Failed prove that the client got the grant another way, such as by grantAgain.
	case isCopy && !rec.Failed && !rec.Delivered:
		return t.grantUnlessOtherToken(s, c, t.takeOver)
	}
	return t.reportUnknown(s)
}

func (t *transaction) takeOver(s slot, c *Command) (*Outcome, error) {
	s.rec = t.grant(c, s.rec)
	return &Outcome{Code: Code_GRANTED, Record: s.rec}, t.save(s)
}

// ReusedBy reports whether c uses the key of x for another request: one through another API (Surface),
// or with another fingerprint. FormerFingerprint is a second one of the same request, such as that of release 0.3.0.
func (x *Record) ReusedBy(c *Command) bool {
	if x.Withheld == Withheld_AS_CANCELLED || x.isStandIn() { // both hold for every request under the key
		return false
	}
	isFormer := len(x.FormerFingerprint) > 0 && bytes.Equal(x.FormerFingerprint, c.Fingerprint)
	isRetry := x.Surface == c.Surface && (bytes.Equal(x.Fingerprint, c.Fingerprint) || isFormer)
	return !isRetry
}

// RefuseReuse returns the outcome of c if x.ReusedBy(c). Its reason is for the access log.
func (x *Record) RefuseReuse(c *Command) *Outcome {
	if x.Surface != c.Surface {
		return &Outcome{Code: Code_KEY_REUSED, Reason: "other-api"}
	}
	return &Outcome{Code: Code_KEY_REUSED, Reason: "other-fingerprint"}
}

// ReuseReason returns why x is KEY_REUSED. It returns "" for any other outcome, and for one from a
// node of 0.18.0 or older.
func (x *Outcome) ReuseReason() string {
	if x.GetCode() != Code_KEY_REUSED {
		return ""
	}
	return x.Reason
}

// smallResponse is the size up to which an outcome includes the response. Every node has all
// outcomes of an entry in memory at once, and a thousand of them may be about the same response.
const smallResponse = 4 << 10

// replay returns the record, with its response if that is small. Otherwise the node that serves
// the request looks the response up.
func (t *transaction) replay(s slot) (*Outcome, error) {
	o := &Outcome{Code: Code_REPLAY, Record: s.rec}
	if r := s.rec.Response; int64(r.SizeVT())+r.GetSize() > smallResponse {
		s.rec.Response = nil
		return o, nil
	}
	return o, fillBody(t.batch, s.namespace, s.rec)
}

// grantAgain handles a claim of the attempt that holds the key already. Its client has lost the first
// response, and sends another request with the same attempt id.
func (t *transaction) grantAgain(s slot) (*Outcome, error) {
	o := &Outcome{Code: Code_GRANTED, Record: s.rec, Repeated: true}
	if s.rec.Delivered {
		return o, nil
	}
	s.rec.Delivered = true
	return o, t.save(s)
}

// reportUnknown reports that the outcome is unknown. If the lease has just expired, it records that.
func (t *transaction) reportUnknown(s slot) (*Outcome, error) {
	o := &Outcome{Code: Code_OUTCOME_UNKNOWN, Record: s.rec}
	if s.rec.State == State_UNKNOWN {
		return o, nil
	}
	s.rec.becomeUnknown(t.meta.Time)
	return o, t.save(s)
}

// grant returns the record of a claim that is granted to c. old is the one that it replaces, or nil.
// fsm.proto explains each field. MaybeRan says that an earlier attempt may have run (mayberan.go).
func (t *transaction) grant(c *Command, old *Record) *Record {
	rec := &Record{
		State:             State_CLAIMED,
		Surface:           c.Surface,
		Fingerprint:       c.Fingerprint,
		FormerFingerprint: c.FormerFingerprint,
		Fence:             t.nextFence(),
		Attempt:           1,
		AttemptId:         c.AttemptId,
		RequestId:         c.RequestId,
		OnLapse:           c.OnLapse,
		Ttl:               c.Ttl,
		Lease:             c.Lease,
		CreatedAt:         t.meta.Time,
		LeaseExpiresAt:    t.meta.Time + c.Lease,
		Origin:            c.Origin.truncated(),
		Subject:           subjectOfGrant(c, old),
	}
	if old != nil {
		rec.Attempt = old.Attempt + 1
		rec.CreatedAt = old.CreatedAt
		rec.Purchase = old.Purchase
		rec.MaybeRan = t.meta.FeatureLevel >= CallerLevel && (old.MaybeRan || old.OnLapse == OnLapse_RETRY)
	}
	if rec.Purchase == nil && len(c.Same.GetPurchase()) > 0 {
		rec.Purchase = &Purchase{Id: c.Same.Purchase, Fence: rec.Fence}
	}
	return rec
}

// nextFence returns a fence higher than all before, which tells a newer attempt from an older one.
// At a million grants a second, fences reach 2^53 after 285 years.
func (t *transaction) nextFence() uint64 {
	t.meta.Fence++
	return t.meta.Fence
}

// withRequestRecord applies c, a claim or a cancellation, to the record of its request. It also looks in
// c.FormerNamespace, which release 0.1.0 or an earlier configuration gave the request. If both have a
// record, the former one counts below PaymentLevel, and then the own one: the other may be another route's.
//
// In 0.1.0, "Bearer t" and "bearer  t" gave two namespaces. From SpellingLevel on (level.go) they
// give one. A gateway that has not yet learned of the level would still use the old namespace, and
// the request could run twice. So claim returns OUTDATED, and the sender claims again by the new rules.
func (t *transaction) withRequestRecord(c *Command, apply func(slot, *Command) (*Outcome, error)) (*Outcome, error) {
	namespace := cmp.Or(c.FormerNamespace, c.Namespace)
	s, err := t.slot(namespace, c.Key)
	if inFormer := s.rec != nil; err == nil && namespace != c.Namespace && (!inFormer || t.meta.FeatureLevel >= PaymentLevel) {
		if s, err = t.slot(c.Namespace, c.Key); err == nil && s.rec == nil && inFormer {
			s, err = t.slot(namespace, c.Key) // again, as only the last slot can be saved
		}
	}
	if err != nil {
		return nil, err
	}
	o, err := apply(s, c)
	if err == nil {
		o.Former = s.namespace != c.Namespace && o.Code != Code_OUTDATED // OUTDATED refers to no record
	}
	return o, err
}

// Place returns the key that o, an outcome of c, is about: the key of c in its namespace, or in its
// former one (see withRequestRecord).
func (c *Command) Place(o *Outcome) Key {
	if o.GetFormer() {
		return Key{c.FormerNamespace, c.Key}
	}
	return Key{c.Namespace, c.Key}
}

// Places returns all keys that the outcome of c can be about.
func (c *Command) Places() []Key {
	if c.FormerNamespace == "" {
		return []Key{{c.Namespace, c.Key}}
	}
	return []Key{{c.Namespace, c.Key}, {c.FormerNamespace, c.Key}}
}
