package fsm

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"slices"
	"strings"
)

// This file keeps a request from running twice when its caller renews an access token.
//
// The namespace may be a hash of the token. Then a retry with a renewed token has another namespace,
// and finds no record. So a claim can name the subject of its token (Command.Subject), which stays
// the same. Anyone can forge a subject. So it can get a request refused, but never gets it the
// recorded response of another token.
//
// On a payment route, all callers of a service have one subject (gateway/identity). Then a key with
// one request runs once in all namespaces together. A record has one subject, but a claim can have
// others checked too (Command.OtherSubjects): those that gateways with another configuration store.
//
// A record "counts" while its request may have had an effect. tableSubject then has an entry that
// maps its subject, key and fingerprint (a hash of the request) to its namespace. Every grant checks it:
//
//	12:00:00  token 1 claims k. The entry of (subject, k, fingerprint) names the namespace of token 1
//	12:00:02  token 2 claims k: CREDENTIAL_CHANGED, as the record of token 1 is claimed
//	12:00:03  token 1 gets a 401, and releases k. Record and entry are removed
//	12:00:04  token 2 claims k, and is granted. The entry names its namespace now
//
// The fingerprint is part of the entry so that a forged token cannot occupy the next key of its
// victim: it would have to guess the body too.
//
// A cancellation (withheld.go) keeps a key's request from running. It has no fingerprint, and must know
// whether the subject and key have any entry. A scan would be slow. So the first entry is stored under
// subject and key alone, and holds the number of the others. Most keys have only that one. This has two:
//
//	subject, k        fingerprint A, namespace of token 1, 1 other
//	subject, k, B     namespace of token 2

const (
	// SubjectSize is the length of Subject.Id in bytes.
	SubjectSize = 16
	// maxEarlier is how many other requests a record remembers in Subject.Earlier: see subjectOfGrant.
	maxEarlier = 64
	// maxOtherSubjects limits Command.OtherSubjects: each costs a look-up.
	maxOtherSubjects = 4
)

// scopeSubject hashes the name of the service into the subject ids of c, and returns c. The service
// is the part of the namespace before a slash. So a gateway whose token is for one service cannot
// reach the entries of another, whatever id it sends.
func (c *Command) scopeSubject() *Command {
	service, _, named := strings.Cut(c.Namespace, "/")
	if !named {
		return c
	}
	scoped := func(id []byte) []byte {
		sum := sha256.Sum256(append([]byte(service), id...))
		return append(id[:0], sum[:SubjectSize]...)
	}
	if c.Subject != nil {
		c.Subject.Id = scoped(c.Subject.Id)
	}
	for i, id := range c.OtherSubjects {
		c.OtherSubjects[i] = scoped(id)
	}
	return c
}

// subjectsToCheck returns the ids of the subjects whose entries can refuse c. first is the subject that
// its record has, or would get. Below PaymentLevel (level.go), only that one counts.
func (t *transaction) subjectsToCheck(first *Subject, c *Command) (ids [][]byte) {
	if first != nil {
		ids = append(ids, first.Id)
	}
	if t.meta.FeatureLevel < PaymentLevel {
		return ids
	}
	if c.Subject != nil && c.Subject != first {
		ids = append(ids, c.Subject.Id)
	}
	return append(ids, c.OtherSubjects...)
}

// counts reports whether the request of x may have had an effect. It has had none if the service
// refused it. Gateways up to release 0.19.0 set Subject.Expired, with which a 200 or a redirect is a
// refusal too. Their records and log entries keep that meaning.
func (x *Record) counts() bool {
	if x.State != State_COMPLETED || x.MayHaveRun() { // MayHaveRun: an earlier attempt may have (mayberan.go)
		return true
	}
	status := x.Response.GetStatus()
	tokenRefused := x.Subject.GetExpired() && (status == 200 || status/100 == 3)
	return !isRefusal(status, CallerLevel) && !tokenRefused // most 4xx are refusals; CallerLevel is the first feature level with subjects
}

// subjectOfGrant returns the subject of the record that c is granted. old is the record that it
// replaces, or nil. Suppose request A may have run, its key is released, and request B is granted it
// (freeFor). Earlier then holds A's fingerprint, so the record has entries for both A and B.
func subjectOfGrant(c *Command, old *Record) *Subject {
	if old.GetSubject() == nil {
		return c.Subject
	}
	earlier := append(slices.Clone(old.Subject.Earlier), old.Fingerprint)
	earlier = slices.DeleteFunc(earlier, func(fingerprint []byte) bool { return bytes.Equal(fingerprint, c.Fingerprint) })
	return &Subject{Id: old.Subject.Id, Expired: c.Subject.GetExpired(), Caller: c.Subject.GetCaller(), Earlier: earlier}
}

// grantUnlessOtherToken calls grant, unless the same request counts under another token.
func (t *transaction) grantUnlessOtherToken(s slot, c *Command, grant func(slot, *Command) (*Outcome, error)) (*Outcome, error) {
	for _, subject := range t.subjectsToCheck(cmp.Or(s.rec.GetSubject(), c.Subject), c) {
		if rec, err := t.sameRequestElsewhere(s, subject, c); c.isOfOtherCaller(rec) {
			c.Subject = nil // rec keeps the entry
		} else if rec != nil || err != nil {
			return credentialChanged(rec), err
		}
	}
	return grant(s, c)
}

// isOfOtherCaller reports whether the service has named different callers for c and rec. For example, a
// billing job has one JWT for each tenant, all with the same subject, and sends each tenant the same key.
func (c *Command) isOfOtherCaller(rec *Record) bool {
	ours, theirs := c.Subject.GetCaller(), rec.GetSubject().GetCaller()
	return len(ours) > 0 && len(theirs) > 0 && !bytes.Equal(ours, theirs)
}

// sameRequestElsewhere returns the record that the request of c has for this subject in another
// namespace, or nil.
//
// Two gateways may compare bodies differently while their configuration changes: one by content (C),
// the other byte by byte (B). The first sends B too, as FormerFingerprint. From PaymentLevel on, each
// finds the record of the other:
//
//	the entry has   the claim has   found by
//	B               C and B         the entry of the claim's FormerFingerprint
//	C               B               the FormerFingerprint of the record that the first entry names
func (t *transaction) sameRequestElsewhere(s slot, subject []byte, c *Command) (*Record, error) {
	e, err := t.findEntry(subject, s.key, c.Fingerprint)
	if err != nil {
		return nil, err
	}
	rec, err := t.recordElsewhere(s, e.namespace())
	hasEntries := e.first.Namespace != "" || e.first.Others > 0
	if rec != nil || err != nil || !hasEntries || t.meta.FeatureLevel < PaymentLevel {
		return rec, err
	}
	if len(c.FormerFingerprint) > 0 {
		if e, err = t.findEntry(subject, s.key, c.FormerFingerprint); err != nil {
			return nil, err
		}
		if rec, err = t.recordElsewhere(s, e.namespace()); rec != nil || err != nil {
			return rec, err
		}
	}
	rec, err = t.recordElsewhere(s, e.first.Namespace)
	if former := rec.GetFormerFingerprint(); len(former) > 0 && (bytes.Equal(former, c.Fingerprint) || bytes.Equal(former, c.FormerFingerprint)) {
		return rec, nil
	}
	return nil, err
}

// anyUnderOtherToken returns the refusal of c, a cancellation, if any request with its key counts
// under another token. Otherwise it returns nil.
func (t *transaction) anyUnderOtherToken(s slot, c *Command) (*Outcome, error) {
	for _, subject := range t.subjectsToCheck(c.Subject, c) {
		first, err := readStored[SubjectEntry](t.batch, appendFirstEntryKey(nil, subject, s.key))
		if err != nil {
			return nil, err
		}
		if rec, err := t.recordElsewhere(s, first.GetNamespace()); rec != nil && !c.isOfOtherCaller(rec) || err != nil {
			return credentialChanged(rec), err
		}
		// The other entries cannot be read without their fingerprints, so assume that another token has them.
		// But if the caller's record (s.rec) has entries, they may be those. Then cancel decides by s.rec.
		if first.GetOthers() > 0 && (s.rec == nil || s.rec.entries().subject == nil) {
			return &Outcome{Code: Code_CREDENTIAL_CHANGED}, nil
		}
	}
	return nil, nil
}

// recordElsewhere returns the record of the key of s in the namespace that an entry names. It returns
// nil if that is the namespace of s, or none, or if the record has expired.
func (t *transaction) recordElsewhere(s slot, namespace string) (*Record, error) {
	if namespace == "" || namespace == s.namespace {
		return nil, nil
	}
	rec, err := readStored[Record](t.batch, appendName(nil, tableRecord, namespace, s.key))
	return rec.AsOf(t.meta.Time), err
}

// credentialChanged returns the refusal because of rec. It shows only its state: the record may be a stranger's.
func credentialChanged(rec *Record) *Outcome {
	return &Outcome{Code: Code_CREDENTIAL_CHANGED, Record: &Record{State: rec.GetState(), Released: rec.GetReleased()}}
}

// entries describes the entries that a record has in tableSubject. It is zero if there are none.
type entries struct {
	subject      []byte
	fingerprints [][]byte
	fence        uint64 // of the grant that wrote them
}

func (x *Record) entries() entries {
	if x.Subject == nil || !x.counts() {
		return entries{}
	}
	return entries{x.Subject.Id, append(slices.Clip(x.Subject.Earlier), x.Fingerprint), x.Fence}
}

// updateEntries stores next, in place of the entries that the stored record of s has (s.was).
func (t *transaction) updateEntries(s slot, next entries) error {
	was := s.was.entries
	if was.fence == next.fence { // the same grant has the same entries; 0 stands for none
		return nil
	}
	for _, fingerprint := range was.fingerprints {
		e, err := t.findEntry(was.subject, s.key, fingerprint)
		if err != nil {
			return err
		}
		if e.namespace() == s.namespace { // otherwise this record expired, and another token took the entry
			t.deleteEntry(e)
		}
	}
	for _, fingerprint := range next.fingerprints {
		e, err := t.findEntry(next.subject, s.key, fingerprint)
		if err != nil {
			return err
		}
		t.setEntry(e, s.namespace)
	}
	return nil
}

// entryPlace is where the entry for a fingerprint is stored, or would be.
type entryPlace struct {
	fingerprint []byte
	firstKey    []byte
	first       *SubjectEntry // never nil: it is empty if none is stored
	other       *SubjectEntry // the entry, if it is stored and is not the first
}

func (t *transaction) findEntry(subject []byte, key string, fingerprint []byte) (entryPlace, error) {
	e := entryPlace{fingerprint: fingerprint, firstKey: appendFirstEntryKey(make([]byte, 0, 1+len(subject)+len(key)), subject, key)}
	first, err := readStored[SubjectEntry](t.batch, e.firstKey)
	e.first = cmp.Or(first, new(SubjectEntry))
	if err == nil && e.first.Others > 0 && !e.isFirst() {
		e.other, err = readStored[SubjectEntry](t.batch, otherEntryKey(e.firstKey, fingerprint))
	}
	return e, err
}

func (e entryPlace) isFirst() bool {
	return e.first.Namespace != "" && bytes.Equal(e.first.Fingerprint, e.fingerprint)
}

// namespace returns the namespace that the entry names, or "" if there is no entry.
func (e entryPlace) namespace() string {
	if e.isFirst() {
		return e.first.Namespace
	}
	return e.other.GetNamespace()
}

// setEntry stores the entry: as the first one if it is that, or if it is new and that place is free.
func (t *transaction) setEntry(e entryPlace, namespace string) {
	if e.isFirst() || e.first.Namespace == "" && e.other == nil {
		e.first.Namespace, e.first.Fingerprint = namespace, e.fingerprint
	} else {
		t.put(otherEntryKey(e.firstKey, e.fingerprint), &SubjectEntry{Namespace: namespace})
		if e.other == nil {
			e.first.Others++
		}
	}
	t.put(e.firstKey, e.first)
}

func (t *transaction) deleteEntry(e entryPlace) {
	if e.isFirst() {
		e.first.Namespace, e.first.Fingerprint = "", nil
	} else {
		t.batch.Delete(otherEntryKey(e.firstKey, e.fingerprint))
		e.first.Others--
	}
	if e.first.Namespace == "" && e.first.Others == 0 {
		t.batch.Delete(e.firstKey)
	} else {
		t.put(e.firstKey, e.first)
	}
}
