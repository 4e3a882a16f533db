//go:build !wasip1

package store

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func withDeadline(key string, deadline int) string {
	return string(SealWithDeadline(make([]byte, HeaderSize+100), []byte(key), int64(deadline)))
}

// sweep deletes the values of model whose deadline is up to now, and some of those that come next, like a sweep that ends at its limit.
func sweep(b Batch, model map[string]string, now int, alsoNext func() bool) {
	for _, key := range slices.Sorted(maps.Keys(model)) {
		if deadline := Deadline([]byte(model[key])); deadline > 0 && (deadline <= int64(now) || deadline == int64(now+1) && alsoNext()) {
			b.DeleteStored([]byte(key), len(model[key]), deadline)
			delete(model, key)
		}
	}
	b.Swept(int64(now))
}

func TestSweptKeysStayDeletedThroughKillsMovesAndIndexing(t *testing.T) {
	for name, hash := range map[string]func([]byte) uint64{"hashes": nil, "hashes that collide": fewHashes} {
		t.Run(name, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(7, 8))
			disk, models, sweptRows := vfs.NewCrashableMem(), []map[string]string{{}}, 0 // a model after each batch, whose number is the time
			for range 40 {
				p, err := OpenPebble("db", PebbleOptions{FS: disk, GenerationKeys: 3 + rng.IntN(9), SpareGenerations: 1 + rng.IntN(8), CacheBytes: 1 << 20, MemTableBytes: 64 << 10, Hash: hash})
				check(t, err)
				last, err := p.Get([]byte("m"))
				check(t, errors.Join(err, p.loading.wait()))
				kept, _ := strconv.Atoi(string(last))
				models = models[:kept+1]
				wantExactly(t, p, models[kept])
				indexAll(t, p)
				for range rng.IntN(12) {
					now := len(models)
					model, b := maps.Clone(models[now-1]), numbering{p, now}.Batch()
					sweep(b, model, now, func() bool { return rng.IntN(2) == 0 })
					for range rng.IntN(8) {
						key := fmt.Sprintf("r%02d", rng.IntN(40))
						if model[key] = withDeadline(key, now+1+rng.IntN(6)); rng.IntN(8) == 0 {
							model[key] = "lasts"
						}
						b.Set([]byte(key), []byte(model[key]))
					}
					check(t, b.Commit())
					models = append(models, model)
					sweptRows += len(under(t, p, tableGeneration)) - len(model)
					switch rng.IntN(8) {
					case 0, 1, 2, 3:
						indexAll(t, p)
					case 4, 5:
						check(t, p.Sync())
					case 6:
						check(t, p.DropSwept(t.Context()))
					}
					wantExactly(t, p, model)
					for i := range 40 {
						if key := fmt.Sprintf("r%02d", i); model[key] == "" {
							wantValue(t, p, key, nil)
						}
					}
					model["m"] = fmt.Sprint(now)
					wantAll(t, p, model)
					delete(model, "m")
				}
				disk = disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100 * rng.IntN(2), RNG: rng})
				check(t, p.Close())
				for _, path := range indexFiles(t, disk, "db") {
					if rng.IntN(2) == 0 { // it is written again, from rows of which some are swept
						check(t, disk.Remove(path))
					}
				}
			}
			if sweptRows < 100 {
				t.Errorf("only %d swept rows were seen", sweptRows)
			}
		})
	}
}

func TestSweptRowsLeaveTheDisk(t *testing.T) {
	const keys = 300
	for name, lasts := range map[string]func(i int) bool{
		"all are swept":      func(int) bool { return false },
		"every third lasts":  func(i int) bool { return i%3 == 0 },
		"the first one does": func(i int) bool { return i == 0 },
	} {
		for way, free := range map[string]func(*Pebble) error{
			"routinely":       func(p *Pebble) error { return p.DropSwept(t.Context()) },
			"in a full store": func(p *Pebble) error { return p.Reclaim(t.Context(), 0, 1.0/8) },
		} {
			for _, restarts := range []bool{false, true} {
				t.Run(fmt.Sprint(name, ", ", way, ", restart: ", restarts), func(t *testing.T) {
					options, model := PebbleOptions{FS: vfs.NewMem(), GenerationKeys: 100}, map[string]string{}
					p, err := OpenPebble("db", options)
					check(t, err)
					defer func() { check(t, p.Close()) }()
					for i := range keys {
						key, resource := fmt.Sprintf("r%03d", i), fmt.Sprintf("o%03d", i) // which keeps the generation alive
						if model[resource], model[key] = "v", withDeadline(key, 5); lasts(i) {
							model[key] = withDeadline(key, 9)
						}
						fill(t, p, key, model[key], resource, "v")
					}
					model["s"] = "v"
					fill(t, p, "s", "v") // the others are now in full generations
					indexAll(t, p)
					b := p.Batch()
					sweep(b, model, 7, nil)
					check(t, b.Commit())
					if rows := len(under(t, p, tableGeneration)); rows != 2*keys+1 {
						t.Errorf("the sweep has written %d deletions", 2*keys+1-rows)
					}
					if restarts {
						check(t, errors.Join(p.Sync(), p.Close()))
						p, err = OpenPebble("db", options)
						check(t, err)
					}
					check(t, free(p))
					if rows := len(under(t, p, tableGeneration)); rows != len(model) {
						t.Errorf("%d rows are left for %d keys", rows, len(model))
					}
					wantAll(t, p, model)
				})
			}
		}
	}
}

func TestAFewSweptRowsLeaveTheDiskToo(t *testing.T) {
	p, model := openPebble(t, "db", PebbleOptions{FS: vfs.NewMem(), GenerationKeys: 20}), map[string]string{}
	for i := range 41 { // the first generation keeps all but one of its keys, and the second none
		key := fmt.Sprintf("r%02d", i)
		if model[key] = "lasts"; i >= 19 && i < 40 {
			model[key] = withDeadline(key, 5)
		}
		fill(t, p, key, model[key])
	}
	indexAll(t, p)
	b := p.Batch()
	sweep(b, model, 5, nil)
	check(t, b.Commit())
	for pass := range maxSparedPasses + 1 {
		check(t, p.DropSwept(t.Context()))
		if left := len(under(t, p, tableGeneration)) - len(model); left != min(maxSparedPasses-pass, 1) {
			t.Fatalf("after pass %d, %d swept rows are left", pass, left)
		}
	}
}

func TestASealCoversTheDeadline(t *testing.T) {
	value := []byte(withDeadline("k", 7))
	if payload, err := Unseal(Pair{[]byte("k"), value}); len(payload) != 100 || err != nil || Deadline(value) != 7 {
		t.Fatalf("it has %d bytes and the deadline %d: %v", len(payload), Deadline(value), err)
	}
	for i := range value {
		for _, flipped := range []byte{1, 3} { // 3 turns the version into the other one
			damaged := slices.Clone(value)
			damaged[i] ^= flipped
			if _, err := Unseal(Pair{[]byte("k"), damaged}); !errors.Is(err, ErrCorrupt) {
				t.Errorf("with byte %d changed: %v", i, err)
			}
		}
	}
}
