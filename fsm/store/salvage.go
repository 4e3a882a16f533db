//go:build !wasip1

package store

import (
	"bytes"
	"errors"
	"iter"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// Readable is Walk for a damaged store: it leaves out the keys that cannot be read. Open the store with
// PebbleOptions.Damaged.
//
// An iterator cannot step over a damaged block. So the keys are cut into ranges at the ends of all files,
// and a range with damage is read from both sides. If one file has two damaged blocks, the keys between them
// are left out too. An older value never stands in for a lost one, as Pebble's iterator fails first.
func (p *Pebble) Readable() iter.Seq2[Pair, error] {
	return sequence(func(yield func(Pair) bool) error {
		var cuts [][]byte
		for _, level := range p.db.DebugCurrentVersion().Levels { // SSTables fails if a file is missing
			for table := range level.All() {
				cuts = append(cuts, table.Smallest().UserKey, append(bytes.Clone(table.Largest().UserKey), 0))
			}
		}
		slices.SortFunc(cuts, bytes.Compare)
		cuts = slices.CompactFunc(cuts, bytes.Equal)
		for i := 1; i < len(cuts); i++ {
			for pair := range p.readableIn(cuts[i-1], cuts[i]) {
				switch table := pair.Key[0]; {
				case table == tableRowFile:
					return errors.New("the store still has row files of release 0.1.0, which cannot be read in part")
				case table == tableGeneration:
					pair.Key = pair.Key[prefixSize:]
				case table >= tableIndex: // the store's own bookkeeping
					continue
				}
				if !yield(pair) {
					return nil
				}
			}
		}
		return nil
	})
}

// readableIn yields Pebble's keys in [from, to): those before the first damage, and those after the last.
func (p *Pebble) readableIn(from, to []byte) iter.Seq[Pair] {
	return func(yield func(Pair) bool) {
		unread, damaged := bytes.Clone(from), false
		for pair, err := range scanRange(p.db, from, to) {
			if damaged = err != nil; damaged {
				break
			}
			if unread = append(append(unread[:0], pair.Key...), 0); !yield(pair) {
				return
			}
		}
		if !damaged {
			return
		}
		it, err := p.db.NewIter(&pebble.IterOptions{LowerBound: unread, UpperBound: to})
		if err != nil {
			return
		}
		defer it.Close()
		for ok := it.Last(); ok; ok = it.Prev() {
			value, err := it.ValueAndErr()
			if to = bytes.Clone(it.Key()); err == nil && !yield(Pair{it.Key(), value}) {
				return
			}
		}
		// Going backwards, Pebble looks beyond a key before it returns it. So it fails at the first key
		// after the damage, which a lookup can read.
		if key := it.Key(); bytes.Compare(key, unread) >= 0 && bytes.Compare(key, to) < 0 {
			if value, err := p.get(key); value != nil && err == nil {
				yield(Pair{key, value})
			}
		}
	}
}
