package fsm

import (
	"bytes"
	"slices"

	"github.com/onced/onced/fsm/store"
)

// This file reads and saves records, and has their changes of state.

// slot is the record of one key in a transaction. A command reads a slot, changes its rec, and
// calls save. save compares was with rec, and updates the counters of Meta and the indexes.
type slot struct {
	namespace, key string
	// rec is nil if there is no record, or if it has expired and is not removed yet.
	rec *Record
	// was describes the stored record, even if it has expired.
	was indexed
	// joinsList puts rec into a due list (due_list.go). It is for the record of a new create.
	joinsList bool
}

// indexed is what counters and indexes know about a record. Without a record, it is zero.
type indexed struct {
	state   State
	due     int64   // its time in the due index: when its lease or the record expires (expire.go)
	blocked bool    // the key belongs in the table of blocked keys (blocked.go)
	listing listing // its entry in the list of all requests for the same purchase (same.go)
	entries entries // the index entries that find it after its caller has renewed a JWT (subject.go)

	listedFence uint64 // its fencing token, if it is in a due list. Only slot sets this
}

func (x *Record) indexed() indexed {
	if x == nil {
		return indexed{}
	}
	return indexed{state: x.State, due: x.dueAt(), blocked: x.blocked(), listing: x.listing(), entries: x.entries()}
}

// slot reads the record of a key. The record's key in the store stays in t.recordKey until the next
// call.
func (t *transaction) slot(namespace, key string) (slot, error) {
	t.recordKey = appendName(t.recordKey[:0], tableRecord, namespace, key)
	s := slot{namespace: namespace, key: key}
	value, err := t.batch.Get(t.recordKey)
	if value == nil || err != nil {
		return s, err
	}
	rec, err := openAs[Record](Pair{Key: t.recordKey, Value: value})
	if err != nil {
		return s, err
	}
	if s.was = rec.indexed(); store.Deadline(value) != 0 {
		s.was.listedFence = rec.Fence
	}
	if !rec.Expired(t.meta.Time) {
		s.rec = rec
	}
	return s, nil
}

// save stores s.rec, or deletes the record if that is nil. s must be the last slot that was read,
// as t.recordKey has its key.
func (t *transaction) save(s slot) error {
	switch {
	case s.rec == nil:
		t.batch.Delete(t.recordKey)
	case s.joinsList:
		t.putWithDeadline(t.recordKey, s.rec, s.rec.ExpiresAt)
	default:
		t.put(t.recordKey, s.rec)
	}
	is := s.rec.indexed()
	t.count(s.was.state, -1)
	t.count(is.state, +1)
	claimEnds := s.was.state == State_CLAIMED && is.state != State_CLAIMED
	if claimEnds || is.state == State_ABSENT {
		t.changed = append(t.changed, Key{s.namespace, s.key}) // wakes the requests that wait for the key
	}
	if err := t.updateDue(s, is, len(t.value)); err != nil { // put has left the record in t.value
		return err
	}
	if err := t.setBlocked(s, is.blocked); err != nil {
		return err
	}
	if err := t.updateEntries(s, is.entries); err != nil {
		return err
	}
	return t.updateListing(s, is.listing)
}

// updateDue replaces the record's entry in the due index. size is that of the stored record.
func (t *transaction) updateDue(s slot, is indexed, size int) (err error) {
	moves := s.was.due != is.due || s.was.listedFence != 0
	if s.was.listedFence != 0 {
		err = t.unlist(s.was)
	} else if moves && s.was.state != State_ABSENT {
		t.clearDue(s.was.due, t.recordKey)
	}
	switch {
	case s.rec == nil:
	case s.joinsList:
		t.enlist(s.rec, size)
	case s.rec.standalone():
		t.setDue(is.due, t.recordKey, standaloneValue(size))
	case moves:
		t.setDue(is.due, t.recordKey, nil)
	}
	return err
}

func (t *transaction) remove(s slot) error {
	s.rec = nil
	return t.save(s)
}

func (t *transaction) count(s State, by int64) {
	switch s {
	case State_CLAIMED:
		t.meta.Claimed += by
	case State_COMPLETED:
		t.meta.Completed += by
	case State_UNKNOWN:
		t.meta.Unknown += by
	}
}

// setDue adds target, a key of the store, to the due index. The next scan for expired keys starts at
// t.dueFrom. If the new entry sorts before that, t.dueFrom moves back, or the scan would miss it.
func (t *transaction) setDue(at int64, target, value []byte) {
	t.dueKey = appendDueKey(t.dueKey[:0], at, target)
	t.lowerDueFrom(t.dueKey)
	t.batch.Set(t.dueKey, value)
}

func (t *transaction) lowerDueFrom(entry []byte) {
	if bytes.Compare(entry, *t.dueFrom) < 0 {
		t.dueFrom = new(bytes.Clone(entry))
	}
}

func (t *transaction) clearDue(at int64, target []byte) {
	t.dueKey = appendDueKey(t.dueKey[:0], at, target)
	t.batch.Delete(t.dueKey)
}

// fillBody copies the body from the resource into rec. A record of POST /create is stored without it.
func fillBody(from store.Reader, namespace string, rec *Record) error {
	if rec == nil || rec.ResourceId == "" {
		return nil
	}
	key := appendName(nil, tableResource, namespace, rec.ResourceId)
	resource, err := readStored[Resource](from, key)
	if err != nil {
		return err
	}
	if resource == nil || rec.Response == nil {
		return store.Corrupt(key, "a record has lost its resource")
	}
	rec.Fill(resource)
	return nil
}

// becomeCompleted stores the response, whether or not the lease has expired. It clears the fields
// that describe an unfinished claim: fsm.proto explains them.
func (x *Record) becomeCompleted(meta *Meta, response *Response) {
	x.State = State_COMPLETED
	x.Failed, x.Delivered, x.Released = false, false, false
	x.Origin, x.Note = nil, nil
	x.LeaseExpiresAt = 0
	x.CompletedAt = meta.Time
	x.ExpiresAt = meta.Time + x.Ttl
	x.Response = response
	if isRefusal(response.Status, meta.FeatureLevel) {
		x.dropPurchase()
	}
}

// dropPurchase takes a request that bought nothing off the list of its purchase (same.go), so that the
// customer may try another card under another key. It stays listed if an earlier attempt may have run:
// a 4xx may then mean "exists already".
func (x *Record) dropPurchase() {
	if x.Purchase != nil && !x.MayHaveRun() {
		x.Purchase.Id, x.Purchase.Fence = nil, 0
	}
}

// isRefusal reports whether a recorded status says that the request had no effect. That is a 4xx,
// except one that asks for a retry, such as 429: those are recorded only for a service that sends
// them after its work. Below feature level 6 (level.go) every 4xx is a refusal.
func isRefusal(status int32, level uint32) bool {
	return status/100 == 4 && (level < CallerLevel || !slices.Contains([]int32{408, 421, 425, 429}, status))
}

// CompletedBy reports whether a copy of the COMPLETE c has completed x, so that c would change nothing. x may be nil.
func (x *Record) CompletedBy(c *Command) bool {
	return x.GetState() == State_COMPLETED && x.Fence == c.Fence && x.Response.same(c.Response)
}

// same reports whether two responses are the same to a client. If the body was dropped there is no
// digest, and only the status counts.
func (x *Response) same(y *Response) bool {
	return x.GetStatus() == y.GetStatus() && x.GetBodyDropped() == y.GetBodyDropped() && slices.Equal(x.GetDigest(), y.GetDigest())
}
