//go:build !wasip1

package store

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
)

// This file commits batches to Pebble. Its functions fill two things side by side: b, the batch for
// Pebble, and c, the changes that the index in memory needs when b is committed.

func (p *Pebble) Batch() Batch {
	w := &pebbleBatch{Pebble: p, locations: map[string]location{}}
	return batchOfPebble{newOverlay(w, w.commit), w}
}

// batchOfPebble is the Batch of a Pebble.
type batchOfPebble struct {
	*overlay
	to *pebbleBatch
}

// pebbleBatch reads the store for a batch, and commits the batch's writes to it.
type pebbleBatch struct {
	*Pebble // has db, generations, loading, writing and indexing
	// locations says where the keys are that the batch has read. As it is the only writer, they are still there when it commits.
	locations     map[string]location
	key           []byte   // a buffer
	marks         [][]byte // of erased keys (purge.go)
	newSweptUntil int64    // the argument of Swept
}

func (w *pebbleBatch) Get(key []byte) ([]byte, error) {
	value, at, err := w.find(key)
	if at.generation != nil {
		w.locations[string(key)] = at
	}
	return value, err
}

// locate returns where the key of a write with hash h is stored. The index never leaves out the generation that has
// a key. So if it names only one, a key that is certainly stored is there, and need not be read.
func (w *pebbleBatch) locate(x write, h uint64) (location, error) {
	if at, ok := w.locations[x.key]; ok {
		return at, nil
	}
	var buffer [4]*generation
	switch found, _ := w.generations.lookup(buffer[:0], h); {
	case len(found) == 0:
		return location{}, nil
	case len(found) == 1 && x.stored:
		return location{found[0], len(x.key) + x.size}, nil
	}
	_, at, err := w.findHashed([]byte(x.key), h)
	return at, err
}

func (w *pebbleBatch) commit(batch *pending) error {
	b := w.db.NewBatch()
	defer b.Close()
	if err := w.checkStuck(); err != nil {
		return err
	}
	for _, mark := range w.marks {
		if err := b.Set(mark, nil, nil); err != nil {
			return err
		}
	}
	return storeError("commit to store", w.write(b, batch))
}

// write commits writes in one Pebble batch, b. It also starts a new generation if the current one
// is full, and moves some keys of the victim, an old generation that has few keys left.
func (w *pebbleBatch) write(b *pebble.Batch, batch *pending) error {
	if err := w.loading.wait(); err != nil { // until the index in memory is complete
		return err
	}
	w.writing.Lock()
	defer w.writing.Unlock()
	changed, err := w.generations.rotate(b)
	if err != nil {
		return err
	}
	if changed {
		w.indexing.wakeUp() // there may be an index file to write or to delete
	}
	c := changes{victim: w.generations.victim()}
	// In key order, Pebble finds the place of each key in its memtable from that of the key before.
	slices.SortFunc(batch.writes, func(a, b write) int { return strings.Compare(a.key, b.key) })
	for i, h := range w.hashes(batch.writes) {
		if err := w.writeKey(b, batch.writes[i], h, &c); err != nil {
			return err
		}
	}
	if err := w.moveKeys(b, batch, &c); err != nil {
		return err
	}
	if w.newSweptUntil > w.sweptUntil.Load() {
		w.sweptUntil.Store(w.newSweptUntil) // before the commit, so that no reader sees a swept row beside the batch's writes
		if err := b.Set(sweptUntilKey, sealNumbers(sweptUntilKey, []uint64{uint64(w.newSweptUntil)}), nil); err != nil {
			return err
		}
	}
	if err := trackRemovals(b, c.removed); err != nil { // for the index files (indexing.go)
		return err
	}
	// No sync: after a crash, the node applies what is missing again from raft's log.
	err = w.generations.commit(c, func() error { return b.Commit(pebble.NoSync) })
	if len(c.removed) > 0 {
		w.hasDeleted.Store(true)
	}
	return err
}

// hashes returns the hash of each key, or 0 if that is in no generation.
func (w *pebbleBatch) hashes(writes []write) []uint64 {
	hashes := make([]uint64, len(writes))
	for i, x := range writes {
		if w.key = append(w.key[:0], x.key...); inGeneration(w.key) {
			hashes[i] = w.generations.hash(w.key)
		}
	}
	w.generations.index.prefetch(hashes) // only commits change the index, so this needs no lock
	return hashes
}

// writeKey adds a write to b. h is the hash of its key.
func (w *pebbleBatch) writeKey(b *pebble.Batch, x write, h uint64, c *changes) error {
	key, value := x.key, x.value
	if tableOf(key) < firstInGeneration {
		if value == nil {
			w.splitter.noteDeleted(key)
		}
		return writeTo(b, nil, key, value)
	}
	at, err := w.locate(x, h)
	if err != nil {
		return err
	}
	switch current := w.generations.current(); {
	case value == nil && at.generation == nil: // there is nothing to delete
		return nil
	case value == nil && at.tracked && 0 < x.deadline && x.deadline <= w.newSweptUntil: // it stays as a swept row
		c.removed = append(c.removed, removedKey{h, at})
		at.swept++
		return nil
	case value == nil:
		return w.removeKey(b, key, removedKey{h, at}, c)
	case at.generation == nil: // a new key
		c.added = append(c.added, h)
	case at.generation != current: // a key of an older generation
		return w.moveKey(b, key, removedKey{h, at}, value, c)
	}
	c.writtenBytes += len(key) + len(value) // the key is new, or already in the current generation
	c.replacedBytes += at.size
	return writeTo(b, w.generations.current(), key, value)
}

// moveKeys moves some keys of the victim to the current generation, in b. The next batch continues
// where this one stopped. It skips swept rows, and the keys that this batch moves or deletes anyway.
func (w *pebbleBatch) moveKeys(b *pebble.Batch, batch *pending, c *changes) (err error) {
	g := c.victim
	if g == nil {
		return nil
	}
	from, to := g.bounds()
	if g.moveFrom != nil {
		from = g.moveFrom
	}
	it, err := w.db.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: to})
	if err != nil {
		return err
	}
	defer it.Close()
	// Move as many more keys as the batch has written, plus extraKeys, and likewise for bytes.
	maxMoved := len(c.moved) + (len(c.added) + len(c.moved) + extraKeys)
	maxLen := b.Len() + (b.Len() + extraBytes)
	for ok := it.First(); ok; ok = it.Next() {
		if len(c.moved) >= maxMoved || b.Len() >= maxLen {
			g.moveFrom = bytes.Clone(it.Key())
			return nil
		}
		key := string(it.Key()[prefixSize:])
		value, err := it.ValueAndErr()
		if err != nil {
			return err
		}
		if _, written := batch.places[key]; written || IsSwept(value, w.sweptUntil.Load()) {
			continue
		}
		k := removedKey{w.generations.hash([]byte(key)), location{g, len(key) + len(value)}}
		if err := w.moveKey(b, key, k, value, c); err != nil {
			return err
		}
	}
	if err := it.Error(); err != nil {
		return err
	}
	left := g.keys // now that all were visited, all must be in c.removed
	for _, k := range c.removed {
		if k.generation == g {
			left--
		}
	}
	if left != 0 {
		return Corrupt(generationPrefix(tableGeneration, g.number), fmt.Sprintf("its generation has %d keys less than there were", left))
	}
	return nil
}

// moveKey moves a key to the current generation, in b, and gives it this value.
func (w *pebbleBatch) moveKey(b *pebble.Batch, key string, k removedKey, value []byte, c *changes) error {
	c.moved = append(c.moved, k.hash)
	c.writtenBytes += len(key) + len(value)
	if err := w.removeKey(b, key, k, c); err != nil {
		return err
	}
	return writeTo(b, w.generations.current(), key, value)
}

func (w *pebbleBatch) removeKey(b *pebble.Batch, key string, k removedKey, c *changes) error {
	c.removed = append(c.removed, k)
	return writeTo(b, k.generation, key, nil)
}

// writeTo sets key in generation g, or outside the generations if g is nil. A nil value deletes it.
func writeTo(b *pebble.Batch, g *generation, key string, value []byte) error {
	size := len(key)
	if g != nil {
		size += prefixSize
	}
	var op *pebble.DeferredBatchOp
	if value == nil {
		op = b.DeleteDeferred(size)
	} else {
		op = b.SetDeferred(size, len(value))
		copy(op.Value, value)
	}
	to := op.Key[:0]
	if g != nil {
		to = appendGenerationKey(to, g.number, nil)
	}
	_ = append(to, key...) // op.Key has room for it
	return op.Finish()
}
