//go:build !wasip1

package store

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// Reclaim frees the disk space of deleted keys, until the store is smaller than target. Pebble does that
// only in flushes and compactions, which new writes cause. A store that takes no new keys would stay full.
//
// To free the space of a key, Pebble rewrites the files of its generation. So Reclaim skips a range of keys
// unless at least minShare of them are deleted. With 1/8, it writes at most 7 keys for each that it frees.
func (p *Pebble) Reclaim(ctx context.Context, target int64, minShare float64) error {
	if err := p.deleteSweptRows(ctx, minShare); err != nil {
		return err
	}
	if p.hasDeleted.Swap(false) { // the deletions may be in memory only
		if err := p.Sync(); err != nil {
			return err
		}
	}
	levels, err := p.db.SSTables(pebble.WithProperties())
	if err != nil {
		return storeError("list store files", err)
	}
	all := slices.Concat(levels...)
	for _, table := range slices.Concat(levels[:len(levels)-1]...) { // the last level has nothing beneath it to delete
		if table.Properties.NumDeletions == 0 || deletedShare(table, all) < minShare {
			continue
		}
		if p.Size() < target {
			return nil
		}
		after := append(bytes.Clone(table.Largest.UserKey), 0) // Compact refuses a range of one key
		if err := p.db.Compact(ctx, table.Smallest.UserKey, after, false); err != nil {
			return storeError("compact store", err)
		}
	}
	return nil
}

// minSweptFiles is how many files of deletions a table collects before compactSweptTables compacts them.
const minSweptFiles = 8

// DropSwept frees the space that sweeps leave: that of swept rows, and that of the due index.
func (p *Pebble) DropSwept(ctx context.Context) error {
	return errors.Join(p.deleteSweptRows(ctx, 1.0/8), p.compactSweptTables(ctx))
}

// compactSweptTables frees the space of a table that loses its keys in their order, like the index of expiry times. Each flush writes
// a file with only such deletions (split.go). As those files overlap no others in L0, Pebble is in no hurry with them, and
// keeps the keys that they delete. Their compaction writes almost nothing.
func (p *Pebble) compactSweptTables(ctx context.Context) error {
	levels, err := p.db.SSTables(pebble.WithProperties(), pebble.WithKeyRangeFilter([]byte{0}, []byte{firstInGeneration}))
	if err != nil {
		return storeError("list store files", err)
	}
	bounds := map[byte][][]byte{} // by table: the first and the last key of each such file
	for _, file := range levels[0] {
		if first := file.Smallest.UserKey; file.Properties.NumDeletions == file.Properties.NumEntries {
			bounds[first[0]] = append(bounds[first[0]], first, file.Largest.UserKey)
		}
	}
	for _, keys := range bounds {
		if len(keys) < 2*minSweptFiles {
			continue
		}
		after := append(bytes.Clone(slices.MaxFunc(keys, bytes.Compare)), 0)
		if err := p.db.Compact(ctx, slices.MinFunc(keys, bytes.Compare), after, false); err != nil {
			return storeError("compact store", err)
		}
	}
	return nil
}

// deletedShare estimates which share of the keys is deleted, in the files that overlap table.
func deletedShare(table pebble.SSTableInfo, all []pebble.SSTableInfo) float64 {
	if table.Properties.NumRangeDeletions > 0 { // each deletes a whole generation, or adjacent swept rows
		return 1
	}
	var deleted, stored uint64
	for _, other := range all {
		if bytes.Compare(other.Smallest.UserKey, table.Largest.UserKey) <= 0 && bytes.Compare(table.Smallest.UserKey, other.Largest.UserKey) <= 0 {
			deleted += other.Properties.NumDeletions
			stored += other.Properties.NumEntries - other.Properties.NumDeletions
		}
	}
	return float64(deleted) / float64(max(stored, 1))
}
