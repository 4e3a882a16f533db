package store

import (
	"bytes"
	"iter"
	"sync/atomic"

	"github.com/tidwall/btree"
)

// Mem is a Store in memory, for tests and simulations. Pebble does not build for wasip1, the
// platform of simulations that can be repeated exactly.
type Mem struct {
	// A tree is not changed once it is here. A commit changes a copy and stores that instead. The
	// two share what is the same in both.
	tree atomic.Pointer[btree.BTreeG[Pair]]
}

var _ Store = (*Mem)(nil)

func NewMem() *Mem {
	m := &Mem{}
	m.tree.Store(btree.NewBTreeG(func(a, b Pair) bool { return bytes.Compare(a.Key, b.Key) < 0 }))
	return m
}

func (m *Mem) Get(key []byte) ([]byte, error) {
	p, _ := m.tree.Load().Get(Pair{Key: key})
	return bytes.Clone(p.Value), nil
}

func (m *Mem) Scan(from, to []byte) iter.Seq2[Pair, error] {
	return func(yield func(Pair, error) bool) {
		// A tree is locked while it is scanned. So scan a copy, which costs nothing.
		m.tree.Load().Copy().Ascend(Pair{Key: from}, func(p Pair) bool {
			return (to == nil || bytes.Compare(p.Key, to) < 0) && yield(p, nil)
		})
	}
}

func (m *Mem) Batch() Batch {
	// There is only one batch at a time, so nobody else changes the tree.
	return newOverlay(m, func(batch *pending) error {
		next := m.tree.Load().Copy()
		for _, w := range batch.writes {
			if w.value == nil {
				next.Delete(Pair{Key: []byte(w.key)})
			} else {
				next.Set(Pair{[]byte(w.key), bytes.Clone(w.value)})
			}
		}
		m.tree.Store(next)
		return nil
	})
}

// Erase implements Batch for Mem, which keeps no old values.
func (*overlay) Erase([]byte, uint64) {}

// Swept implements Batch for Mem, which deletes each key at once.
func (*overlay) Swept(int64) {}

// Sync implements Store. There is nothing to make durable.
func (m *Mem) Sync() error { return nil }

func (m *Mem) Close() error { return nil }

// Copy returns a store with all that is committed now. It costs nothing, as no data is copied.
func (m *Mem) Copy() *Mem {
	c := &Mem{}
	c.tree.Store(m.tree.Load())
	return c
}
