package store

import (
	"bytes"
	"iter"

	"github.com/tidwall/btree"
)

// overlay is the Batch of every Store: it keeps the writes in memory until Commit. They are in a
// map, because a batch is read by key far more often than it is scanned.
type overlay struct {
	base   Reader
	writes map[string][]byte // nil: deleted
	// sorted has the keys of writes from the first Scan on, so a batch of creates never sorts.
	sorted *btree.Set[string]
	// commit makes the writes visible in base together.
	commit func(writes map[string][]byte) error
	// noteStored, if set, gets the arguments of DeleteStored for a key that base has.
	noteStored func(key []byte, size int)
}

func newOverlay(base Reader, expectedWrites int, commit func(map[string][]byte) error) *overlay {
	return &overlay{base: base, writes: make(map[string][]byte, expectedWrites), commit: commit}
}

func (o *overlay) Get(key []byte) ([]byte, error) {
	if value, ok := o.writes[string(key)]; ok {
		return bytes.Clone(value), nil
	}
	return o.base.Get(key)
}

func (o *overlay) Set(key, value []byte) {
	o.write(string(key), append(make([]byte, 0, len(value)), value...)) // never nil, even if value is
}

func (o *overlay) Delete(key []byte) { o.write(string(key), nil) }

func (o *overlay) write(key string, value []byte) {
	o.writes[key] = value
	if o.sorted != nil {
		o.sorted.Insert(key)
	}
}

func (o *overlay) DeleteStored(key []byte, size int) {
	if _, written := o.writes[string(key)]; !written && o.noteStored != nil { // base may lack a written key
		o.noteStored(key, size)
	}
	o.Delete(key)
}

// Scan merges the stored pairs with the written ones, which replace those with the same key.
func (o *overlay) Scan(from, to []byte) iter.Seq2[Pair, error] {
	return func(yield func(Pair, error) bool) {
		written := o.writtenKeys().Iter()
		more := written.Seek(string(from))
		// yieldBefore yields the written keys below key, or all that are left if key is nil.
		yieldBefore := func(key []byte) (goOn bool) {
			for ; more && (key == nil || written.Key() < string(key)); more = written.Next() {
				p := Pair{[]byte(written.Key()), o.writes[written.Key()]}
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
			if _, replaced := o.writes[string(p.Key)]; !replaced && !yield(p, nil) {
				return
			}
		}
		yieldBefore(to)
	}
}

// writtenKeys returns the keys that were written so far. The result is a copy on write, so a caller of Scan may write meanwhile.
func (o *overlay) writtenKeys() *btree.Set[string] {
	if o.sorted == nil {
		o.sorted = new(btree.Set[string])
		for key := range o.writes {
			o.sorted.Insert(key)
		}
	}
	return o.sorted.Copy()
}

func (o *overlay) Commit() error {
	writes := o.writes
	o.Discard()
	if len(writes) == 0 {
		return nil
	}
	return o.commit(writes)
}

func (o *overlay) Discard() { o.writes, o.sorted = nil, nil }
