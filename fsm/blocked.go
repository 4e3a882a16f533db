package fsm

import (
	"bytes"
	"fmt"
	"slices"
)

// A key is blocked if the outcome of its work is unknown, and the work must not be repeated. From
// feature level 2 on (SpellingLevel, see level.go), such keys are also in a table of their own, so
// that Machine.Blocked need not search all records. Keys that were blocked before that upgrade are
// added a thousand records at a time, by each EXPIRE command (listOlderBlocked).

// Held is a key with its record.
type Held struct {
	Key    Key
	Record *Record
}

// blocked reports whether nobody may claim the key until its outcome is resolved, or x expires.
func (x *Record) blocked() bool {
	return x != nil && x.State == State_UNKNOWN && x.OnLapse == OnLapse_BLOCK
}

// setBlocked adds a key to the table of blocked keys, or removes it. A newly blocked key also goes into
// Applied.Blocked. s is the key's record, and must be the last one read: t.recordKey then names it.
func (t *transaction) setBlocked(s slot, blocked bool) error {
	if s.was.blocked == blocked { // as it was stored before this command
		return nil
	}
	if blocked {
		t.blocked = append(t.blocked, Held{Key{s.namespace, s.key}, s.rec})
	}
	if t.meta.FeatureLevel < SpellingLevel {
		return nil
	}
	return t.listBlocked(t.recordKey, blocked)
}

// listBlocked makes the table list the key if blocked is true, and otherwise not. It may be repeated.
func (t *transaction) listBlocked(recordKey []byte, blocked bool) error {
	t.keyBuffer = appendBlockedKey(t.keyBuffer[:0], recordKey)
	listed, err := t.batch.Get(t.keyBuffer)
	switch {
	case err != nil:
		return err
	case blocked == (listed != nil): // for example, a key is resolved before listOlderBlocked has added it
		return nil
	case blocked:
		t.meta.Blocked++
		t.batch.Set(t.keyBuffer, nil)
	default:
		t.meta.Blocked--
		t.batch.Delete(t.keyBuffer)
	}
	return nil
}

// maxOverdue limits the search of Blocked for expired leases. It counts entries of the due index.
// More are due only while the EXPIRE commands are far behind.
const maxOverdue = 1000

// Blocked returns up to limit blocked keys, ordered by namespace and key. after is the last key of
// the page before. The keys are as of the last applied entry. They include those whose lease had
// expired by then, even if no EXPIRE has recorded it. Until Meta.ListsBlocked returns true, some
// keys may be missing.
func (m *Machine) Blocked(after Key, limit int) (held []Held, err error) {
	now := m.readTime()
	from := append(appendName(nil, tableRecord, after.Namespace, after.Key), 0) // the 0 makes it sort just above after
	addIfBlocked := func(recordKey []byte) error {
		rec, err := readStored[Record](m.store, recordKey)
		if rec.AsOf(now).blocked() {
			held = append(held, Held{splitName(recordKey), rec})
		}
		return err
	}
	// First the keys whose lease has just expired: they are not in the table yet. The due index is
	// ordered by time, not by key. So skip the keys of earlier pages, and entries that are not records, or that are of completed ones.
	overdue := 0
	for p, err := range m.store.Scan(*m.dueFrom.Load(), dueUntil(now)) {
		_, completed := standaloneSize(p.Value)
		if _, recordKey, _ := splitDueKey(p.Key); err == nil && !completed && bytes.Compare(recordKey, from) >= 0 && recordKey[0] == tableRecord {
			err = addIfBlocked(recordKey)
		}
		if err != nil {
			return nil, fmt.Errorf("list blocked keys: %w", err)
		}
		if overdue++; overdue == maxOverdue {
			break
		}
	}
	enough := len(held) + limit // then up to limit keys from the table
	for p, err := range m.store.Scan(appendBlockedKey(nil, from), []byte{tableBlocked + 1}) {
		if err == nil {
			err = addIfBlocked(append([]byte{tableRecord}, p.Key[1:]...)) // the same name, in the table of records
		}
		if err != nil {
			return nil, fmt.Errorf("list blocked keys: %w", err)
		}
		if len(held) >= enough {
			break
		}
	}
	slices.SortFunc(held, func(a, b Held) int { return a.Key.compare(b.Key) })
	// An EXPIRE between the two scans puts a key into both results.
	held = slices.CompactFunc(held, func(a, b Held) bool { return a.Key == b.Key })
	return held[:min(limit, len(held))], nil
}

// ListsBlocked reports whether the table of blocked keys is complete. After an upgrade to
// SpellingLevel that takes some minutes if there are many keys.
func (x *Meta) ListsBlocked() bool {
	return x.FeatureLevel >= SpellingLevel && len(x.UnlistedFrom) == 0
}

// raiseLevel raises the feature level. Below SpellingLevel blocked keys are in no table. When that
// level is reached, listOlderBlocked begins to add them.
func (t *transaction) raiseLevel(level uint32) {
	if t.meta.FeatureLevel < SpellingLevel && level >= SpellingLevel && t.meta.Unknown > 0 {
		t.meta.UnlistedFrom = []byte{tableRecord} // where its search continues: at the first record
	}
	t.meta.FeatureLevel = max(t.meta.FeatureLevel, level)
}

// listOlderBlocked searches the next thousand records for keys that were blocked below SpellingLevel,
// and adds them to the table. If responses are large, it searches fewer.
func (t *transaction) listOlderBlocked() error {
	from, left := t.meta.UnlistedFrom, 1000<<10 // a budget in bytes: a record costs 1 KiB and its body
	if len(from) == 0 {
		return nil
	}
	t.meta.UnlistedFrom = nil
	for p, err := range t.batch.Scan(from, []byte{tableRecord + 1}) {
		if err != nil {
			return err
		}
		if left <= 0 {
			t.meta.UnlistedFrom = bytes.Clone(p.Key)
			break
		}
		rec, err := openAs[Record](p)
		if err == nil && rec.blocked() {
			err = t.listBlocked(p.Key, true)
		}
		if err != nil {
			return err
		}
		left -= 1<<10 + len(rec.Response.GetBody())
	}
	return nil
}
