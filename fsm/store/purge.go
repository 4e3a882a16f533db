//go:build !wasip1

package store

import (
	"bytes"
	"context"
	"encoding/binary"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/onced/onced/internal/yield"
)

// A deleted or overwritten value stays in its SSTable until a compaction merges that file with the one that
// has the newer write. For a resource, that may never happen. So Batch.Erase stores a mark with the batch,
// and Purge runs those compactions. For example, the resource "o7" of generation 3 is erased:
//
//	level 0    'z' 3 "o7" deleted           this file has a marked key, so Purge compacts its range
//	level 6    'z' 3 "o1" … 'z' 3 "o9"      which rewrites this file, without "o7"
//	level 6    'z' 4 "oa" … 'z' 4 "of"      no newer file overlaps this one, so it stays
//
// A mark is Pebble's key 'w', the prefix, a NUL and the serial. So a second erase of a prefix outlasts
// the Purge of the first. Marks survive restarts, and snapshots copy them. They are no part of the state.
const markSuffix = 1 + 8

// Erase implements Batch.
func (b batchOfPebble) Erase(prefix []byte, serial uint64) {
	mark := slices.Concat([]byte{tableSeed}, prefix, []byte{0})
	b.to.marks = append(b.to.marks, binary.BigEndian.AppendUint64(mark, serial))
}

// Purge removes from the store's files the old values of all keys that were erased before the call.
// Several calls may run at the same time.
func (p *Pebble) Purge(ctx context.Context) error {
	purged := p.db.NewBatch()
	defer purged.Close()
	var prefixes []string // ascending
	var work yield.Meter
	for mark, err := range scanRange(p.db, []byte{tableSeed, firstInGeneration}, []byte{tableSeed + 1}) {
		if err != nil {
			return err
		}
		prefixes = append(prefixes, string(mark.Key[1:max(len(mark.Key)-markSuffix, 1)]))
		if err := purged.Delete(mark.Key, nil); err != nil {
			return err
		}
		work.After(len(mark.Key))
	}
	if len(prefixes) == 0 {
		return nil
	}
	if err := p.Sync(); err != nil {
		return err
	}
	levels, err := p.db.SSTables()
	if err != nil {
		return storeError("list store files", err)
	}
	for _, r := range rangesWith(prefixes, slices.Concat(levels[:len(levels)-1]...)) { // the last level hides nothing
		if err := p.db.Compact(ctx, r.from, r.to, false); err != nil {
			return storeError("compact store", err)
		}
	}
	return storeError("delete marks", purged.Commit(pebble.NoSync))
}

// rangesWith returns the ranges of the files that may hide an old value of a key with one of these prefixes.
// A key can have old values in several generations, because it moves. Ranges that overlap are joined.
func rangesWith(prefixes []string, tables []pebble.SSTableInfo) (ranges []span) {
	slices.SortFunc(tables, func(a, b pebble.SSTableInfo) int { return bytes.Compare(a.Smallest.UserKey, b.Smallest.UserKey) })
	for _, table := range tables {
		first, last := table.Smallest.UserKey, table.Largest.UserKey
		if !mayHave(first, last, prefixes) {
			continue
		}
		after := append(bytes.Clone(last), 0) // Compact refuses a range of one key
		if i := len(ranges) - 1; i < 0 || bytes.Compare(first, ranges[i].to) >= 0 {
			ranges = append(ranges, span{first, after})
		} else if bytes.Compare(after, ranges[i].to) > 0 {
			ranges[i].to = after
		}
	}
	return ranges
}

// mayHave reports whether a file with Pebble's keys from first to last may have a key with one of the sorted prefixes.
func mayHave(first, last []byte, prefixes []string) bool {
	if last[0] != tableGeneration {
		return false
	}
	if len(first) < prefixSize || !bytes.HasPrefix(last, first[:prefixSize]) { // as when it deletes a whole generation
		return true
	}
	from, to := string(first[prefixSize:]), string(last[prefixSize:])
	for n := range len(from) {
		if _, found := slices.BinarySearch(prefixes, from[:n]); found {
			return true
		}
	}
	i, _ := slices.BinarySearch(prefixes, from)
	return i < len(prefixes) && prefixes[i] <= to
}
