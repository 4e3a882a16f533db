package fsm

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"github.com/onced/onced/fsm/store"
)

// A claim lasts until its lease expires, and then becomes unknown. A completed or unknown record lasts
// for its TTL, and then counts as absent. All times are in milliseconds of cluster time.

func (x *Record) dueAt() int64 {
	if x.State == State_CLAIMED {
		return x.LeaseExpiresAt
	}
	return x.ExpiresAt
}

// Expired reports whether the record counts as absent at now, removed or not.
func (x *Record) Expired(now int64) bool { return x.State != State_CLAIMED && x.ExpiresAt <= now }

func (x *Record) inFlight(now int64) bool { return x.State == State_CLAIMED && x.LeaseExpiresAt > now }

// becomeUnknown is for a claim whose lease has expired, or whose holder does not know the outcome.
// The TTL counts from now, not from the lease's end: the key stays blocked even after an outage longer than that.
func (x *Record) becomeUnknown(now int64) {
	x.State = State_UNKNOWN
	x.LeaseExpiresAt = 0
	x.ExpiresAt = now + x.Ttl
}

// UnknownSince returns when an unknown record became so.
func (x *Record) UnknownSince() int64 { return x.GetExpiresAt() - x.GetTtl() }

// Remaining returns how long after now a completed or unknown record is still kept.
func (x *Record) Remaining(now int64) time.Duration {
	return time.Duration(x.GetExpiresAt()-now) * time.Millisecond
}

// AsOf returns the record as it is at now: nil if it has expired, unknown if its lease has. It may
// change x.
func (x *Record) AsOf(now int64) *Record {
	if x == nil || x.Expired(now) {
		return nil
	}
	if x.State == State_CLAIMED && !x.inFlight(now) {
		x.becomeUnknown(now)
	}
	return x
}

// The due index (tableDue) lists leases, records, resources (end.go) and remembered commands (copies.go) by
// the time at which they expire. An entry is "due" once that time has come. The leader asks Machine.Due whether
// one is, and then puts an EXPIRE command into the log, which every node applies with expire.

// dueEntry is an entry of the due index.
type dueEntry struct {
	Pair
	at     int64
	target []byte  // what expires: a key of the store, or the mark of a list. It is a part of Key
	list   dueList // nil unless it is a due list
}

func openDueEntry(p Pair) (e dueEntry, err error) {
	at, target, ok := splitDueKey(p.Key)
	if !ok {
		return e, store.Corrupt(p.Key, "its key is too short")
	}
	if e = (dueEntry{Pair: p, at: at, target: target}); target[0] == dueListMark {
		e.list, err = openDueList(p)
	}
	return e, err
}

// count returns how many records, leases or resources e stands for.
func (e dueEntry) count() uint32 { return uint32(max(len(e.list), 1)) }

// expire handles due entries, the earliest first, until their count reaches c.Limit: claims become unknown, and all else
// is removed. It may run late, because claims and reads check the expiry time themselves. After an
// upgrade, each call also continues to fill the table of blocked keys (blocked.go).
func (t *transaction) expire(c *Command) (*Outcome, error) {
	due, err := t.dueEntries(c.Limit)
	if err != nil {
		return nil, err
	}
	o, resources := done(), t.meta.Resources
	t.swept = 0
	for _, entry := range due {
		if t.swept >= maxSwept {
			t.lowerDueFrom(entry.Key)
			break
		}
		if err := t.sweep(entry); err != nil {
			return nil, err
		}
		o.Count += entry.count()
	}
	if slices.ContainsFunc(due, func(e dueEntry) bool { return e.list != nil }) {
		t.noteSweptLists()
	}
	o.ExpiredResources = uint32(resources - t.meta.Resources)
	return o, t.listOlderBlocked()
}

// dueEntries returns entries that are due now, until their count reaches limit, and advances dueFrom past them. If that is all
// of them, dueFrom becomes the start of the current millisecond: more may become due in it.
func (t *transaction) dueEntries(limit uint32) (due []dueEntry, err error) {
	next, count := appendDueKey(nil, t.meta.Time, nil), uint32(0)
	for p, err := range t.batch.Scan(*t.dueFrom, dueUntil(t.meta.Time)) {
		if err != nil {
			return nil, err
		}
		if count >= limit {
			next = bytes.Clone(p.Key)
			break
		}
		e, err := openDueEntry(Pair{Key: bytes.Clone(p.Key), Value: bytes.Clone(p.Value)})
		if err != nil {
			return nil, err
		}
		due, count = append(due, e), count+e.count()
	}
	t.dueFrom = &next
	return due, nil
}

// dueUntil returns the end of the part of the due index that is due at now.
func dueUntil(now int64) []byte { return appendDueKey(nil, now+1, nil) }

// sweep expires what one entry of the due index names.
func (t *transaction) sweep(entry dueEntry) error {
	key, at, target := entry.Key, entry.at, entry.target
	switch target[0] {
	case dueListMark:
		t.sweepList(entry)
		return nil
	case tableRecord:
		if size, ok := standaloneSize(entry.Value); ok {
			t.removeStandalone(at, target, size)
			return nil
		}
		return t.sweepRecord(at, target)
	case tableResource:
		return t.sweepResource(at, target)
	case tableDone: // a remembered command
		d, err := readStored[Done](t.batch, target)
		if err != nil {
			return err
		}
		if d == nil || d.ExpiresAt != at {
			return store.Corrupt(key, "it names no command that ends then")
		}
		t.batch.Delete(target)
		t.clearDue(at, target)
		return nil
	}
	return store.Corrupt(key, fmt.Sprintf("it names table %q", target[0]))
}

func (t *transaction) sweepRecord(at int64, target []byte) error {
	name := splitName(target)
	s, err := t.slot(name.Namespace, name.Key) // s.was describes the stored record, even if it has expired
	switch {
	case err != nil:
		return err
	case s.was.state == State_ABSENT || s.was.due != at:
		return store.Corrupt([]byte{tableDue}, "it names no record that is due then")
	case s.was.state == State_CLAIMED:
		s.rec.becomeUnknown(t.meta.Time)
		return t.save(s)
	}
	return t.remove(s)
}

// Due reports whether an EXPIRE command would have anything to do at the time now. since is when
// the first entry became due, in milliseconds of cluster time. Due also advances dueFrom.
func (m *Machine) Due(now int64) (since int64, due bool, err error) {
	// Load Meta.Time before reading the store. Entries that are added during the search are due no
	// earlier than Meta.Time. So dueFrom may advance up to that time without skipping one.
	from, meta := m.dueFrom.Load(), m.meta.Load()
	next := appendDueKey(nil, min(now, meta.Time), nil)
	for first, err := range m.store.Scan(*from, dueUntil(now)) {
		if err != nil {
			return 0, false, fmt.Errorf("look for what is due: %w", err)
		}
		at, _, ok := splitDueKey(first.Key)
		if !ok {
			return 0, false, fmt.Errorf("look for what is due: %w", store.Corrupt(first.Key, "its key is too short"))
		}
		since, due = at, true
		if bytes.Compare(first.Key, next) < 0 {
			next = bytes.Clone(first.Key)
		}
		break
	}
	if bytes.Compare(next, *from) > 0 {
		m.dueFrom.CompareAndSwap(from, &next)
	}
	if !due && len(meta.UnlistedFrom) > 0 { // after an upgrade, EXPIRE also lists the older blocked keys
		return now, true, nil
	}
	return since, due, nil
}

// SampleDue counts what is due at now, the earliest first, while more returns true. It makes every
// nth of the reads that their sweep needs, so that the leader can time an EXPIRE before it proposes one. It changes nothing.
func (m *Machine) SampleDue(now int64, nth uint32, more func(count uint32) bool) (count uint32, err error) {
	var reads uint32
	for p, err := range m.store.Scan(*m.dueFrom.Load(), dueUntil(now)) {
		var e dueEntry
		if err == nil {
			e, err = openDueEntry(p)
		}
		if unread := len(p.Value) > 0; err == nil && !unread { // a list, or a standalone record
			if reads++; (reads-1)%nth == 0 {
				_, err = m.store.Get(e.target)
			}
		}
		if count += e.count(); err != nil || !more(count) {
			return count, err
		}
	}
	return count, nil
}
