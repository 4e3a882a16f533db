//go:build !wasip1

package store

import (
	"bytes"

	"github.com/cockroachdb/pebble/v2"
)

// splitTables makes Pebble end a file where a generation or a table ends. A table is all keys with
// the same first byte.
//
// New keys often sort after all others of their table: in the index of expiry times, the newest
// keys expire last, and the current generation has the highest number. A file of such keys overlaps
// no older file, and moves down the levels without being rewritten. But if an older file had the
// end of one table and the start of the next, new keys would belong in the middle of it.
//
// A generation's first table gets files of its own. It has the resources (fsm/store.go), which outlive their
// keys. In shared files, the compaction that drops expired keys would rewrite the resources too.
func splitTables(from []byte) (policy pebble.SpanPolicy, until []byte, err error) {
	switch {
	case len(from) == 0 || from[0] == 0xff: // no table comes after 0xff
		return policy, nil, nil
	case from[0] == tableGeneration && len(from) >= prefixSize:
		if end := appendGenerationKey(nil, generationNumber(from), []byte{firstInGeneration + 1}); bytes.Compare(from, end) < 0 {
			return policy, end, nil
		}
		return policy, generationPrefix(tableGeneration, generationNumber(from)+1), nil
	}
	return policy, []byte{from[0] + 1}, nil
}
