//go:build !wasip1

package store

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/onced/onced/internal/yield"
)

// To delete a key costs Pebble about as much as to write it. So the sweep of a value with a deadline (SealWithDeadline)
// writes no deletion to a generation with an index file. The key leaves the hash index and the counts as usual,
// and its row stays as a swept row. The batch stores up to which deadline all values are swept, and every read skips those:
//
//	'w' 0         swept until 12:00:00
//	'z' 3 "r…a"   deadline 11:59:58      a swept row
//	'z' 3 "r…b"   deadline 12:00:07
//	'z' 9 "r…a"   deadline 13:00:00      the same key, stored again
//
// Swept rows leave the disk with their generation, or in deleteSweptRows.
var sweptUntilKey = []byte{tableSeed, 0}

// Swept implements Batch.
func (b batchOfPebble) Swept(until int64) { b.to.newSweptUntil = until }

// readSweptUntil returns up to which deadline r has swept rows, or 0.
func readSweptUntil(r iterable) (int64, error) {
	for p, err := range scanRange(r, sweptUntilKey, []byte{tableSeed, 1}) {
		var numbers []uint64
		if err == nil {
			numbers, err = unsealNumbers(p)
		}
		if len(numbers) == 0 {
			return 0, err
		}
		return int64(numbers[0]), err
	}
	return 0, nil
}

// withoutSwept leaves the swept rows out of a scan of r. A scan that meets no deadline costs no more.
func withoutSwept(r iterable, rows iter.Seq2[Pair, error]) iter.Seq2[Pair, error] {
	return func(yield func(Pair, error) bool) {
		until := int64(-1)
		for row, err := range rows {
			if until < 0 && Deadline(row.Value) > 0 {
				until, err = readSweptUntil(r)
			}
			if err != nil {
				yield(Pair{}, err)
				return
			}
			if !IsSwept(row.Value, until) && !yield(row, nil) {
				return
			}
		}
	}
}

// maxSparedPasses is how often deleteSweptRows passes over a few swept rows, before it reads their generation for them.
const maxSparedPasses = 30

// deleteSweptRows deletes the swept rows of each full generation in which they are at least minShare of the rows, or have waited for long.
func (p *Pebble) deleteSweptRows(ctx context.Context, minShare float64) error {
	if err := p.loading.wait(); err != nil {
		return err
	}
	p.writing.Lock()
	all := slices.Concat(p.generations.all[:len(p.generations.all)-1], p.generations.empty) // an idle store does not drop the empty ones
	p.writing.Unlock()
	for _, g := range all {
		p.writing.Lock()
		swept, until := g.swept, p.sweptUntil.Load()
		if swept > 0 {
			g.spared++
		}
		worthIt := swept > 0 && (float64(swept) >= minShare*float64(swept+g.keys) || g.spared > maxSparedPasses)
		p.writing.Unlock()
		if !worthIt {
			continue
		}
		if err := p.deleteSweptRowsOf(ctx, g, until); err != nil {
			return storeError("delete swept rows", err)
		}
		p.writing.Lock()
		g.swept, g.spared = max(g.swept-swept, 0), 0
		p.writing.Unlock()
	}
	return nil
}

// deleteSweptRowsOf needs no lock: a full generation gets no new rows, and no reader sees the change.
func (p *Pebble) deleteSweptRowsOf(ctx context.Context, g *generation, until int64) error {
	var keys [][]byte
	var work yield.Meter
	passedLive, adjacent := false, true // adjacent: no live row is between the keys
	from, to := appendGenerationKey(nil, g.number, []byte{firstInGeneration + 1}), appendGenerationKey(nil, g.number, []byte{afterRecords})
	for row, err := range scanRange(p.db, from, to) {
		if err := errors.Join(err, ctx.Err()); err != nil {
			return err
		}
		if IsSwept(row.Value, until) {
			keys, adjacent = append(keys, bytes.Clone(row.Key)), adjacent && !passedLive
		} else {
			passedLive = len(keys) > 0
		}
		work.After(len(row.Key) + len(row.Value))
	}
	if len(keys) == 0 {
		return nil
	}
	defer p.hasDeleted.Store(true)
	if adjacent && len(keys) > 1 {
		return p.db.DeleteRange(keys[0], append(keys[len(keys)-1], 0), pebble.NoSync)
	}
	for some := range slices.Chunk(keys, pacedKeys) { // the commits of the state machine wait for each
		b := p.db.NewBatch()
		for _, key := range some {
			_ = b.Delete(key, nil) // it fails only for a batch with an index
			work.After(len(key))
		}
		if err := errors.Join(b.Commit(pebble.NoSync), b.Close()); err != nil {
			return err
		}
	}
	return nil
}
