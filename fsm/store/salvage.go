//go:build !wasip1

package store

import (
	"bytes"
	"errors"
	"iter"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// Readable is Walk for a store from OpenDamaged. In place of keys that cannot be read it yields a *Gap, and
// goes on. Any other error comes last. It also yields swept rows (IsSwept), since the row that hides them may be lost.
//
// An iterator cannot step over a damaged block. So the keys are cut into ranges at the ends of all files,
// and a range with damage is read from both sides. If one file has two damaged blocks, the keys between them
// are left out too. An older value never stands in for a lost one, as Pebble's iterator fails first.
func (p *Pebble) Readable() iter.Seq2[Pair, error] {
	return func(yield func(Pair, error) bool) {
		var cuts [][]byte
		for _, level := range p.db.DebugCurrentVersion().Levels { // SSTables fails if a file is missing
			for table := range level.All() {
				cuts = append(cuts, table.Smallest().UserKey, append(bytes.Clone(table.Largest().UserKey), 0))
			}
		}
		slices.SortFunc(cuts, bytes.Compare)
		cuts = slices.CompactFunc(cuts, bytes.Equal)
		for i := 1; i < len(cuts); i++ {
			for pair, gap := range p.readableIn(cuts[i-1], cuts[i]) {
				switch {
				case gap != nil:
				case pair.Key[0] == tableRowFile:
					yield(Pair{}, errors.New("the store still has row files of release 0.1.0, which cannot be read in part"))
					return
				case pair.Key[0] == tableGeneration:
					pair.Key = pair.Key[prefixSize:]
				case pair.Key[0] >= tableIndex: // the store's own bookkeeping
					continue
				}
				if !yield(pair, gap) {
					return
				}
			}
		}
	}
}

// readableIn yields Pebble's keys in [from, to): those before the first damage, those after the last, and
// then the Gap between them.
func (p *Pebble) readableIn(from, to []byte) iter.Seq2[Pair, error] {
	return sequence(func(yield func(Pair) bool) error {
		unread, damaged := bytes.Clone(from), false
		for pair, err := range scanRange(p.db, from, to) {
			if damaged = err != nil; damaged {
				break
			}
			if unread = append(append(unread[:0], pair.Key...), 0); !yield(pair) {
				return nil
			}
		}
		if !damaged {
			return nil
		}
		it, err := p.db.NewIter(&pebble.IterOptions{LowerBound: unread, UpperBound: to})
		if err != nil {
			return gapOf(unread, to)
		}
		defer it.Close()
		for ok := it.Last(); ok; ok = it.Prev() {
			value, err := it.ValueAndErr()
			if to = bytes.Clone(it.Key()); err == nil && !yield(Pair{it.Key(), value}) {
				return nil
			}
		}
		// A lookup can read two more keys. Going backwards, Pebble looks beyond a key before it returns it, so
		// it fails at the first key after the damage. And a key that each flush writes to a file of its own,
		// such as the state's metadata, needs only the newest of those files.
		for _, key := range [][]byte{it.Key(), unread} {
			if bytes.Compare(key, unread) < 0 || bytes.Compare(key, to) >= 0 {
				continue
			}
			if value, err := p.get(key); value != nil && err == nil && (!yield(Pair{key, value}) || bytes.Equal(key, unread)) {
				break
			}
		}
		return gapOf(unread, to)
	})
}

// gapOf returns the Gap for Pebble's keys in [from, to).
func gapOf(from, to []byte) *Gap {
	switch {
	case to[0] < tableGeneration:
		return &Gap{bytes.Clone(from), bytes.Clone(to)}
	case len(from) >= prefixSize && bytes.HasPrefix(to, from[:prefixSize]):
		return &Gap{bytes.Clone(from[prefixSize:]), bytes.Clone(to[prefixSize:])}
	}
	if inGeneration(from) { // it spans generations
		from = []byte{firstInGeneration}
	}
	return &Gap{From: bytes.Clone(from)}
}
