//go:build !wasip1

package store

import (
	"bytes"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// splitter makes Pebble end a file where a generation or a table ends. A table is all keys with
// the same first byte.
//
// New keys often sort after all others of their table: in the index of expiry times, the newest
// keys expire last, and the current generation has the highest number. A file of such keys overlaps
// no older file, and moves down the levels without being rewritten. But if an older file had the
// end of one table and the start of the next, new keys would belong in the middle of it.
//
// A generation has separate files for its resources, for its records, and for what comes after those, such as the values of unique
// fields (fsm/store.go). Records expire before the others. In shared files, dropping them would rewrite the others too.
//
// The index of expiry times loses keys at its start, and gains them at its end. One file with both would overlap
// the whole index, and its compaction would rewrite all of it. So a file also ends after the last deleted key.
type splitter struct {
	lastDeleted atomic.Pointer[string] // the highest key in no generation that was deleted since the last flush, or nil
}

const afterRecords = 's'

// noteDeleted is called by the only writer.
func (s *splitter) noteDeleted(key string) {
	if last := s.lastDeleted.Load(); last == nil || *last < key {
		s.lastDeleted.Store(new(key))
	}
}

func (s *splitter) noteFlushed(pebble.FlushInfo) { s.lastDeleted.Store(nil) }

// split is a pebble.SpanPolicyFunc: it returns where the file that begins with from must end.
func (s *splitter) split(from []byte) (policy pebble.SpanPolicy, until []byte, err error) {
	switch deleted := s.lastDeleted.Load(); {
	case len(from) == 0 || from[0] == 0xff: // no table comes after 0xff
		return policy, nil, nil
	case from[0] == tableGeneration && len(from) >= prefixSize:
		for _, table := range []byte{firstInGeneration + 1, afterRecords} {
			if end := appendGenerationKey(nil, generationNumber(from), []byte{table}); bytes.Compare(from, end) < 0 {
				return policy, end, nil
			}
		}
		return policy, generationPrefix(tableGeneration, generationNumber(from)+1), nil
	case deleted != nil && (*deleted)[0] == from[0] && *deleted >= string(from):
		return policy, append([]byte(*deleted), 0), nil
	}
	return policy, []byte{from[0] + 1}, nil
}
