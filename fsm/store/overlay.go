package store

import (
	"bytes"
	"iter"
	"sync"

	"github.com/tidwall/btree"
)

// overlay is the Batch of every Store: it keeps the writes in memory until Commit.
type overlay struct {
	base Reader
	*pending
	// sorted has the written keys of the tables below sortedTables, which are those that were scanned.
	// So a sweep, which scans a low table, does not make a batch sort its records.
	sorted       *btree.Set[string]
	sortedTables int
	// commit makes the writes visible in base together. It may reorder them, and must not keep their values.
	commit func(*pending) error
}

// pending has the writes of a batch. Later batches reuse its memory.
type pending struct {
	writes []write
	places map[string]int // of each key in writes
	values []byte         // the values of writes are parts of it
}

// write is the last write of a key in a batch.
type write struct {
	key   string
	value []byte // nil: deleted
	// If stored is set, the store has the key. size and deadline are then the arguments of DeleteStored.
	stored   bool
	size     int
	deadline int64
}

var spareWrites = sync.Pool{New: func() any { return &pending{places: map[string]int{}, values: []byte{}} }}

// The memory of a batch with more writes or bytes than these is not reused.
const maxSpareWrites, maxSpareBytes = 4096, 1 << 20

func newOverlay(base Reader, commit func(*pending) error) *overlay {
	return &overlay{base: base, pending: spareWrites.Get().(*pending), commit: commit}
}

func (o *overlay) Get(key []byte) ([]byte, error) {
	if i, ok := o.places[string(key)]; ok {
		return bytes.Clone(o.writes[i].value), nil
	}
	return o.base.Get(key)
}

func (o *overlay) Set(key, value []byte) {
	if i, ok := o.places[string(key)]; ok && len(value) < len(o.writes[i].value) { // a due list shrinks with each key that leaves it
		o.writes[i].value = append(o.writes[i].value[:0], value...)
		return
	}
	o.values = append(o.values, value...)
	o.add(write{key: string(key), value: o.values[len(o.values)-len(value):]}) // never nil, even if value is
}

func (o *overlay) Delete(key []byte) { o.add(write{key: string(key)}) }

func (o *overlay) DeleteStored(key []byte, size int, deadline int64) {
	o.add(write{key: string(key), stored: true, size: size, deadline: deadline})
}

func (o *overlay) add(w write) {
	if i, ok := o.places[w.key]; ok {
		o.writes[i].value = w.value // only the first write knows what the store has
		return
	}
	o.places[w.key] = len(o.writes)
	o.writes = append(o.writes, w)
	if tableOf(w.key) < o.sortedTables {
		o.sorted.Insert(w.key)
	}
}

func tableOf(key string) int {
	if key == "" {
		return 0
	}
	return int(key[0])
}

// Scan merges the stored pairs with the written ones, which replace those with the same key.
func (o *overlay) Scan(from, to []byte) iter.Seq2[Pair, error] {
	return func(yield func(Pair, error) bool) {
		written := o.writtenKeys(to).Iter()
		more := written.Seek(string(from))
		// yieldBefore yields the written keys below key, or all that are left if key is nil.
		yieldBefore := func(key []byte) (goOn bool) {
			for ; more && (key == nil || written.Key() < string(key)); more = written.Next() {
				p := Pair{[]byte(written.Key()), o.writes[o.places[written.Key()]].value}
				if p.Value != nil && !yield(p, nil) {
					return false
				}
			}
			return true
		}
		for p, err := range o.base.Scan(from, to) {
			if err != nil {
				yield(p, err)
				return
			}
			if !yieldBefore(p.Key) {
				return
			}
			if _, replaced := o.places[string(p.Key)]; !replaced && !yield(p, nil) {
				return
			}
		}
		yieldBefore(to)
	}
}

// writtenKeys returns the keys that were written so far, at least those below to. The result is a copy on
// write, so a caller of Scan may write meanwhile.
func (o *overlay) writtenKeys(to []byte) *btree.Set[string] {
	tables := 256
	if to != nil {
		tables = tableOf(string(to)) + 1
	}
	if tables > o.sortedTables {
		o.sorted, o.sortedTables = new(btree.Set[string]), tables
		for _, w := range o.writes {
			if tableOf(w.key) < tables {
				o.sorted.Insert(w.key)
			}
		}
	}
	return o.sorted.Copy()
}

func (o *overlay) Commit() error {
	defer o.Discard()
	if o.pending == nil || len(o.writes) == 0 {
		return nil
	}
	return o.commit(o.pending)
}

func (o *overlay) Discard() {
	if p := o.pending; p != nil && len(p.writes) <= maxSpareWrites && len(p.values) <= maxSpareBytes {
		clear(p.writes)
		clear(p.places)
		p.writes, p.values = p.writes[:0], p.values[:0]
		spareWrites.Put(p)
	}
	o.pending, o.sorted = nil, nil
}
