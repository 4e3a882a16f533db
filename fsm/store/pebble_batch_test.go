//go:build !wasip1

package store

import (
	"fmt"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestDeleteStoredReadsOnlyKeysWhoseHashIsInTwoGenerations(t *testing.T) {
	for name, test := range map[string]struct {
		hash  func([]byte) uint64
		reads bool
	}{"hashes": {nil, false}, "hashes that collide": {fewHashes, true}} {
		t.Run(name, func(t *testing.T) {
			p := openPebble(t, "db", PebbleOptions{FS: vfs.NewMem(), GenerationKeys: 5, Hash: test.hash})
			model := map[string]string{}
			for i := range 20 {
				model[fmt.Sprint("r", i)] = "value"
				fill(t, p, fmt.Sprint("r", i), "value")
			}
			check(t, p.Sync())
			b := p.Batch()
			for i := 0; i < 20; i += 2 {
				b.DeleteStored(fmt.Append(nil, "r", i), len("value"), 0)
				delete(model, fmt.Sprint("r", i))
			}
			check(t, b.Commit())
			if cache := p.db.Metrics().BlockCache; (cache.Hits+cache.Misses > 0) != test.reads {
				t.Errorf("%d blocks were read", cache.Hits+cache.Misses)
			}
			wantAll(t, p, model)
		})
	}
}

// An older release leaves wrong sizes in the due index (fsm/standalone.go).
func TestGenerationsEndWhateverSizeDeleteStoredGets(t *testing.T) {
	for _, size := range []int{0, 1 << 20} {
		options, model := PebbleOptions{FS: vfs.NewMem(), GenerationKeys: 5}, map[string]string{}
		for life := range 12 { // each stores five keys, and deletes five of the two lives before it
			p, err := OpenPebble("db", options)
			check(t, err)
			p.StartIndexing(func(key []byte) [][]byte { return [][]byte{key} })
			wantAll(t, p, model)
			for i := 5 * life; i < 5*life+5; i++ {
				b, key, old := p.Batch(), fmt.Sprint("r", i), fmt.Sprint("r", i-7)
				b.Set([]byte(key), []byte("value"))
				model[key] = "value"
				if model[old] != "" {
					b.DeleteStored([]byte(old), size, 0)
					delete(model, old)
				}
				check(t, b.Commit())
			}
			if wantAll(t, p, model); len(p.generations.list()) > 3 {
				t.Errorf("size %d: %d generations hold %d keys", size, len(p.generations.list()), len(model))
			}
			check(t, p.Sync())
			check(t, p.Close())
		}
	}
}

func TestResourcesAndUniqueValuesShareNoFileWithRecords(t *testing.T) {
	p := openPebble(t, "db", PebbleOptions{FS: vfs.NewMem(), GenerationKeys: 4})
	for i := range 2 { // two generations
		fill(t, p, fmt.Sprint("o", i), "v", fmt.Sprint("oo", i), "v", fmt.Sprint("r", i), "v", fmt.Sprint("u", i), "v")
	}
	check(t, p.Sync())
	tables, err := p.tableFiles()
	check(t, err)
	var got []string
	for _, table := range tables {
		if first, last := table.Smallest.UserKey, table.Largest.UserKey; first[0] == tableGeneration {
			got = append(got, fmt.Sprintf("%s to %s", first[prefixSize:], last[prefixSize:]))
		}
	}
	if slices.Sort(got); !slices.Equal(got, []string{"o0 to oo0", "o1 to oo1", "r0 to r0", "r1 to r1", "u0 to u0", "u1 to u1"}) {
		t.Errorf("the files have %q", got)
	}
}
