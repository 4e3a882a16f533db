//go:build !wasip1

package store

import (
	"bytes"
	"iter"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// Scan implements Store. Each generation has its own range in Pebble. So Scan has one iterator for
// each, and always yields the smallest of their next keys.
func (p *Pebble) Scan(from, to []byte) iter.Seq2[Pair, error] {
	first := []byte{firstInGeneration}
	if to != nil && bytes.Compare(to, first) <= 0 {
		return scanRange(p.db, from, to)
	}
	return sequence(func(yield func(Pair) bool) error {
		if err := p.loading.wait(); err != nil {
			return err
		}
		snapshot, all := p.generations.snapshot(p.db)
		defer snapshot.Close()
		spans := slices.Repeat([][]span{allKeys}, len(all)) // read all of each generation
		return yieldAll(yield, scanRange(snapshot, from, first), scanGenerations(snapshot, all, spans, span{from, to}))
	})
}

const maxSearching = 16 // how many index files are read at the same time: they are seldom in memory

// Search implements Indexed. The index file of a generation names the spans that may have a term, and
// only those are read. A generation without such a file, usually only the current one, is read in full.
func (p *Pebble) Search(terms [][]byte, from, to []byte) iter.Seq2[Pair, error] {
	return sequence(func(yield func(Pair) bool) error {
		if err := p.loading.wait(); err != nil {
			return err
		}
		// Choose the files before the snapshot. A key that is written again moves to the current generation.
		// A file from after that would lack the key, although the snapshot has it only in its old generation.
		files := map[*generation]*indexFile{}
		for _, g := range p.generations.list() {
			files[g] = g.file.Load()
		}
		snapshot, all := p.generations.snapshot(p.db)
		defer snapshot.Close()
		hashes := make([]uint64, len(terms))
		for i, term := range terms {
			hashes[i] = p.generations.hash(term)
		}
		spans := make([][]span, len(all))
		forEach(all, maxSearching, func(i int, g *generation) { spans[i] = p.spansWith(hashes, g, files[g]) })
		return yieldAll(yield, scanGenerations(snapshot, all, spans, span{from, to}))
	})
}

// spansWith returns the spans of g that may have a term with one of these hashes. file may be nil.
func (p *Pebble) spansWith(hashes []uint64, g *generation, file *indexFile) []span {
	if file == nil {
		return allKeys
	}
	f, err := p.fs.Open(p.indexPath(g))
	if err == nil {
		defer f.Close()
		var spans []span
		if spans, err = file.find(f, hashes); err == nil {
			return spans
		}
	}
	if g.file.CompareAndSwap(file, nil) { // the file cannot be read: drop it, and have a new one written
		p.warnOfIndexFile(g, err)
		p.indexing.wakeUp()
	}
	return allKeys
}

// Walk yields each key once, from one consistent view, generation after generation. That is faster
// than Scan, and enough to check whether all that is stored can be read.
//
// Keys are in three places: outside of generations, in generations, and in "row files", in which
// releases up to 0.1.0 kept them (release010.go). A start moves those into generations, and deletes the
// files. So call Walk once the store is loaded, or if it is read-only: it does not wait for that.
func (p *Pebble) Walk() iter.Seq2[Pair, error] {
	return sequence(func(yield func(Pair) bool) error {
		snapshot := newView(p.db)
		defer snapshot.Close()
		entries, err := rowFileEntries(snapshot) // an entry names a row file
		if err != nil {
			return err
		}
		for _, err := range scanRange(snapshot, []byte{tableIndex}, []byte{tableSeed + 1}) {
			if err != nil { // a start needs these keys of the store's own, so they are checked
				return err
			}
		}
		parts := []iter.Seq2[Pair, error]{scanRange(snapshot, nil, []byte{firstInGeneration})}
		for _, m := range entries {
			parts = append(parts, p.rows(snapshot, m, false)) // not sorted by key, which is faster
		}
		parts = append(parts, withoutSwept(snapshot, scanRange(snapshot, []byte{tableGeneration}, nil)))
		return yieldAll(func(pair Pair) bool {
			if len(pair.Key) > 0 && pair.Key[0] == tableGeneration {
				pair.Key = pair.Key[min(len(pair.Key), prefixSize):] // without the table and the generation's number
			}
			return yield(pair)
		}, parts...)
	})
}

// sequence returns the pairs that run yields, and then the error that it returns, if any.
func sequence(run func(yield func(Pair) bool) error) iter.Seq2[Pair, error] {
	return func(yield func(Pair, error) bool) {
		ended := false
		err := run(func(p Pair) bool {
			ended = !yield(p, nil)
			return !ended
		})
		if err != nil && !ended {
			yield(Pair{}, err)
		}
	}
}

// yieldAll yields the pairs of all parts, up to the first error.
func yieldAll(yield func(Pair) bool, parts ...iter.Seq2[Pair, error]) error {
	for _, part := range parts {
		for p, err := range part {
			if err != nil || !yield(p) {
				return err
			}
		}
	}
	return nil
}

// scanRange yields Pebble's keys in [from, to). If to is nil, there is no upper bound.
func scanRange(r iterable, from, to []byte) iter.Seq2[Pair, error] {
	return sequence(func(yield func(Pair) bool) error {
		if to != nil && bytes.Compare(from, to) >= 0 {
			return nil
		}
		if len(from) == 0 {
			from = nil // Pebble takes nil for no bound, but not an empty one
		}
		it, err := r.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: to})
		if err != nil {
			return storeError("scan store", err)
		}
		defer it.Close()
		for ok := it.First(); ok; ok = it.Next() {
			value, err := it.ValueAndErr()
			if err != nil || !yield(Pair{it.Key(), value}) {
				return storeError("scan store", err)
			}
		}
		return storeError("scan store", it.Error())
	})
}

// cursor visits some spans of a generation, one after the other.
type cursor struct {
	*pebble.Iterator
	g      *generation
	spans  []span // those still to visit, after the current one
	limits span   // the bounds of the whole scan
}

// nextSpan moves to the first key of the next span that has one, and reports whether there is one.
func (c *cursor) nextSpan() bool {
	for len(c.spans) > 0 && c.Error() == nil {
		s, ok := c.spans[0].within(c.limits)
		if c.spans = c.spans[1:]; !ok {
			continue
		}
		_, until := c.g.bounds()
		if s.to != nil {
			until = appendGenerationKey(nil, c.g.number, s.to)
		}
		if c.SetBounds(appendGenerationKey(nil, c.g.number, s.from), until); c.First() {
			return true
		}
	}
	return false
}

// scanGenerations merges these generations: it yields their keys in order. Of all[i] it reads
// spans[i], as far as they are within limits.
func scanGenerations(r iterable, all []*generation, spans [][]span, limits span) iter.Seq2[Pair, error] {
	return withoutSwept(r, sequence(func(yield func(Pair) bool) error {
		// waiting has a cursor for each generation that has more keys, sorted by its next key. enqueue
		// inserts c. If c is not at a key, it first moves it to its next span, or drops it if there is none.
		var waiting []*cursor
		enqueue := func(c *cursor, atKey bool) error {
			if atKey || c.nextSpan() {
				at, _ := slices.BinarySearchFunc(waiting, c, func(a, b *cursor) int {
					return bytes.Compare(a.Key()[prefixSize:], b.Key()[prefixSize:])
				})
				waiting = slices.Insert(waiting, at, c)
			}
			return storeError("scan store", c.Error())
		}
		for i, g := range all {
			if len(spans[i]) == 0 {
				continue
			}
			it, err := r.NewIter(nil)
			if err != nil {
				return storeError("scan store", err)
			}
			defer it.Close()
			if err := enqueue(&cursor{it, g, spans[i], limits}, false); err != nil {
				return err
			}
		}
		for len(waiting) > 0 {
			c := waiting[0]
			value, err := c.ValueAndErr()
			if err != nil || !yield(Pair{c.Key()[prefixSize:], value}) {
				return storeError("scan store", err)
			}
			waiting = slices.Delete(waiting, 0, 1)
			if err := enqueue(c, c.Next()); err != nil {
				return err
			}
		}
		return nil
	}))
}
