//go:build !wasip1

package logstore

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/segment"
)

// The log has several files. Entries 1 to 60 are of term 1. A leader of term 2 has overwritten 61 to 70, and
// gone on to 100.
func TestAStoppedLogIsReadAsFarAsItIsConsecutive(t *testing.T) {
	data := func(index, term uint64) []byte { return fmt.Appendf(nil, "%200s<%d of %d>", "", index, term) }
	origin := t.TempDir()
	s, err := Open(origin, Options{SegmentBytes: 4096})
	check(t, err)
	store := func(first, last, term uint64) {
		for i := first; i <= last; i++ {
			check(t, s.StoreLog(&raft.Log{Index: i, Term: term, Data: data(i, term)}))
		}
	}
	store(1, 70, 1)
	check(t, s.DeleteRange(61, 70))
	store(61, 100, 2)
	check(t, s.Close())
	segments := findSegments(origin)
	at20 := StateEnd{Index: 20, Term: 1}
	for name, tc := range map[string]struct {
		end       StateEnd
		remove    string
		zero      uint64 // the entry whose frame is overwritten
		highWater uint64 // if set, the high-water index has stayed at this entry
		last      uint64
		damaged   bool
	}{
		"intact":                  {end: at20, last: 100},
		"for an empty state":      {last: 100},
		"no list":                 {end: at20, remove: segmentsFile, last: 100},
		"no high-water file":      {end: at20, remove: highWaterFile, last: 100, damaged: true},
		"no old file":             {end: at20, remove: segment.FileName(segments[0]), last: 100},
		"no later file":           {end: at20, remove: segment.FileName(segments[2]), last: segments[2].BaseIndex - 1, damaged: true},
		"old entry damaged":       {end: at20, zero: 20, last: 100},
		"later entry damaged":     {end: at20, zero: 40, last: 39, damaged: true},
		"damage after high water": {end: at20, highWater: 90, zero: 99, last: 98, damaged: true},
		"older than the state":    {end: StateEnd{Index: 120, Term: 2}, last: 120, damaged: true},
		"of another history":      {end: StateEnd{Index: 20, Term: 2}, last: 20, damaged: true},
		"behind a snapshot":       {end: StateEnd{120, 2, true}, last: 120},
		"replaced by a snapshot":  {end: StateEnd{20, 2, true}, last: 20},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			files, err := os.ReadDir(origin)
			check(t, err)
			for _, f := range files {
				content, err := os.ReadFile(filepath.Join(origin, f.Name()))
				check(t, err)
				if at := bytes.Index(content, data(tc.zero, 1+tc.zero/61)); at >= 0 {
					clear(content[at-12 : at+12]) // with the frame's length
				}
				if f.Name() == highWaterFile && tc.highWater > 0 {
					content = (&highWater{kind: walKind, index: tc.highWater}).encode()
				}
				if f.Name() != tc.remove {
					check(t, os.WriteFile(filepath.Join(dir, f.Name()), content, 0o600))
				}
			}
			last := tc.end.Index
			damage, err := ReadStopped(dir, tc.end, func(entry *raft.Log) error {
				if last++; !bytes.Equal(entry.Data, data(last, 1+last/61)) {
					t.Errorf("entry %d is %s", last, bytes.TrimSpace(entry.Data))
				}
				return nil
			})
			if err != nil || last != tc.last || (damage != nil) != tc.damaged {
				t.Errorf("it has read up to %d: %v, %v", last, damage, err)
			}
		})
	}
}
