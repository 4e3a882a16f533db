package fsm

import (
	"bytes"
	"encoding/binary"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/onced/onced/fsm/store"
)

// From FollowLevel on, the creates of one log entry that have the same ttl share one entry of the due index, a due list.
// It has the key and the size of each record. Its own key has the deadline and the last of their fencing tokens:
//
//	key in the due index    value
//	12:00:00.000 'l' 42     k1 140, k2 138, k3 140     their fencing tokens are 40, 41 and 42
//	12:00:00.004 'l' 43     k4 140
//
// These records are standalone (standalone.go), so the sweep does not read them. They are sealed with their deadline, so
// the store need not write their deletions either (store.Batch.Swept). A listed record never changes: a command that
// saves it again, such as an erase, takes it off its list, and gives it an entry of its own.

const (
	dueListMark = 'l' // stands where other entries of the due index have the table of their target
	maxListed   = 256 // so that a list is quickly rewritten, and a sweep exceeds its limit by little
)

type dueList []listedRecord

type listedRecord struct {
	key  []byte // in the store
	size int    // of its value
}

// openList is a due list to which the current log entry may still add records.
type openList struct {
	deadline  int64
	lastFence uint64
	records   dueList
}

func dueListTarget(fence uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte{dueListMark}, fence)
}

func isDueList(key []byte) bool {
	_, target, ok := splitDueKey(key)
	return ok && key[0] == tableDue && target[0] == dueListMark
}

// enlist adds the record that save has just written to a due list.
func (t *transaction) enlist(rec *Record, size int) {
	i := slices.IndexFunc(t.openLists, func(l openList) bool { return l.deadline == rec.ExpiresAt && len(l.records) < maxListed })
	if i < 0 {
		i, t.openLists = len(t.openLists), append(t.openLists, openList{deadline: rec.ExpiresAt})
	}
	l := &t.openLists[i]
	l.lastFence, l.records = rec.Fence, append(l.records, listedRecord{bytes.Clone(t.recordKey), size})
}

// closeLists stores the open lists. Each log entry ends with it, so that lists do not depend on how a node groups the entries.
func (t *transaction) closeLists() {
	for _, l := range t.openLists {
		t.putList(l.deadline, dueListTarget(l.lastFence), l.records)
	}
	t.openLists = nil
}

func (t *transaction) putList(deadline int64, target []byte, records dueList) {
	t.value = append(t.value[:0], make([]byte, store.HeaderSize)...)
	for _, r := range records {
		t.value = protowire.AppendVarint(protowire.AppendBytes(t.value, r.key), uint64(r.size))
	}
	store.Seal(t.value, appendDueKey(t.dueKey[:0], deadline, target))
	t.written += len(t.value)
	t.setDue(deadline, target, t.value)
}

// openDueList checks and decodes a due list. Its keys are parts of p.Value.
func openDueList(p Pair) (list dueList, err error) {
	b, err := store.Unseal(p)
	for len(b) > 0 {
		key, n := protowire.ConsumeBytes(b)
		size, m := protowire.ConsumeVarint(b[max(n, 0):])
		if len(key) == 0 || key[0] != tableRecord || m < 0 {
			return nil, store.Corrupt(p.Key, "a due list names no record")
		}
		list, b = append(list, listedRecord{key, int(size)}), b[n+m:]
	}
	return list, err
}

// unlist takes the record of the last slot off its list, which is the first of its deadline that reaches its fencing token.
func (t *transaction) unlist(was indexed) error {
	if slices.ContainsFunc(t.openLists, func(l openList) bool { return l.deadline == was.due }) {
		t.closeLists()
	}
	for p, err := range t.batch.Scan(appendDueKey(nil, was.due, dueListTarget(was.listedFence)), appendDueKey(nil, was.due, []byte{dueListMark + 1})) {
		var list dueList
		if err == nil {
			list, err = openDueList(p)
		}
		if err != nil {
			return err
		}
		rest := slices.DeleteFunc(list, func(r listedRecord) bool { return bytes.Equal(r.key, t.recordKey) })
		switch _, target, _ := splitDueKey(p.Key); len(rest) {
		case len(list):
			continue
		case 0:
			t.clearDue(was.due, target)
		default:
			t.putList(was.due, target, rest)
		}
		return nil
	}
	return store.Corrupt([]byte{tableDue}, "no due list has a listed record")
}

// sweepList removes the records of a list, which no request can be waiting for.
func (t *transaction) sweepList(e dueEntry) {
	for _, r := range e.list {
		t.batch.DeleteStored(r.key, r.size, e.at)
	}
	t.count(State_COMPLETED, -int64(len(e.list)))
	t.clearDue(e.at, e.target)
}

// noteSweptLists tells the store up to when all listed records are gone, after a sweep.
func (t *transaction) noteSweptLists() {
	until := t.meta.Time
	if next, _, remains := splitDueKey(*t.dueFrom); remains { // the sweep has ended before that entry
		until = next - 1
	}
	t.meta.SweptUntil = max(t.meta.SweptUntil, until)
	t.batch.Swept(t.meta.SweptUntil)
}
