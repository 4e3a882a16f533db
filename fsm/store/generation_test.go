//go:build !wasip1

package store

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// inTable is a Store that keeps all its keys in one table of another Store.
type inTable struct {
	Store
	table byte
}

func (s inTable) Get(key []byte) ([]byte, error) { return s.Store.Get(s.key(key)) }

func (s inTable) Scan(from, to []byte) iter.Seq2[Pair, error] { return s.scan(s.Store, from, to) }

func (s inTable) Batch() Batch { return inTableBatch{s.Store.Batch(), s} }

func (s inTable) key(key []byte) []byte { return append([]byte{s.table}, key...) }

type inTableBatch struct {
	Batch
	inTable
}

func (b inTableBatch) Get(key []byte) ([]byte, error) { return b.Batch.Get(b.key(key)) }

func (b inTableBatch) Set(key, value []byte) { b.Batch.Set(b.key(key), value) }

func (b inTableBatch) Delete(key []byte) { b.Batch.Delete(b.key(key)) }

func (b inTableBatch) DeleteStored(key []byte, size int, deadline int64) {
	b.Batch.DeleteStored(b.key(key), size, deadline)
}

func (b inTableBatch) Scan(from, to []byte) iter.Seq2[Pair, error] {
	return b.scan(b.Batch, from, to)
}

func (s inTable) scan(r Reader, from, to []byte) iter.Seq2[Pair, error] {
	until := []byte{s.table + 1}
	if to != nil {
		until = s.key(to)
	}
	return func(yield func(Pair, error) bool) {
		for p, err := range r.Scan(s.key(from), until) {
			if err == nil {
				p.Key = p.Key[1:]
			}
			if !yield(p, err) {
				return
			}
		}
	}
}

// fewHashes has only three hashes, so that keys of all generations share them.
func fewHashes(key []byte) uint64 { return uint64(key[len(key)-1]) % 3 }

func TestWhatIsInGenerationsOutlivesReopening(t *testing.T) {
	for name, hash := range map[string]func([]byte) uint64{"hashes": nil, "hashes that collide": fewHashes} {
		t.Run(name, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(3, 4))
			disk, model := vfs.NewMem(), map[string]string{}
			for range 25 {
				s, err := OpenPebble("db", PebbleOptions{
					FS: disk, GenerationKeys: 1 + rng.IntN(12), SpareGenerations: 1 + rng.IntN(3), MemTableBytes: 64 << 10, Hash: hash,
				})
				check(t, err)
				wantScan(t, s, "", "z", pairs(model)...)
				for range rng.IntN(15) {
					changeAtRandom(t, rng, s, model, 60, 0.4)
				}
				for key := range 60 {
					key := fmt.Sprintf("r%02d", key)
					value, err := s.Get([]byte(key))
					check(t, err)
					if _, stored := model[key]; stored != (value != nil) || string(value) != model[key] {
						t.Fatalf("key %s: %q, want %q, %v", key, value, model[key], stored)
					}
				}
				wantScan(t, s, "", "z", pairs(model)...)
				check(t, s.Sync())
				check(t, s.Close())
				s, err = OpenPebble("db", PebbleOptions{FS: disk, ReadOnly: true, Hash: hash})
				check(t, err)
				wantAll(t, s, model)
				check(t, s.Close())
			}
		})
	}
}

// waysThrough returns the sequences that have all of s.
func waysThrough(s Store) map[string]iter.Seq2[Pair, error] {
	ways := map[string]iter.Seq2[Pair, error]{"scan": s.Scan(nil, nil)}
	if w, ok := s.(Walker); ok {
		ways["walk"] = w.Walk()
	}
	return ways
}

// wantAll checks that s has exactly the keys of model.
func wantAll(t *testing.T, s Store, model map[string]string) {
	t.Helper()
	for name, way := range waysThrough(s) {
		seen := map[string]bool{}
		for p, err := range way {
			check(t, err)
			key := string(p.Key)
			if want, ok := model[key]; !ok || want != string(p.Value) || seen[key] {
				t.Errorf("%s: %s is %q, want %q, %v; seen before: %v", name, key, p.Value, want, ok, seen[key])
			}
			seen[key] = true
		}
		if len(seen) != len(model) {
			t.Errorf("%s: %d keys, want %d", name, len(seen), len(model))
		}
	}
}

func TestAWalkEndsWhereItIsTold(t *testing.T) {
	p := openPebble(t, t.TempDir(), PebbleOptions{GenerationKeys: 2})
	for i := range 3 { // in no generation, and in four
		fill(t, p, fmt.Sprint("d", i), "v", fmt.Sprint("r", i), "v", fmt.Sprint("s", i), "v")
	}
	for limit := 1; limit <= 9; limit++ {
		n := 0
		for _, err := range p.Walk() {
			check(t, err)
			if n++; n == limit {
				break
			}
		}
		if n != limit {
			t.Errorf("it saw %d keys, want %d", n, limit)
		}
	}
}

// changeAtRandom commits a batch of random writes to s, and makes them in model too. There are so
// many keys, and deletions is the part of writes that delete.
func changeAtRandom(t *testing.T, rng *rand.Rand, s Store, model map[string]string, keys int, deletions float64) {
	t.Helper()
	b := s.Batch()
	for range rng.IntN(20) {
		key := fmt.Sprintf("r%02d", rng.IntN(keys))
		if rng.Float64() < deletions {
			if value, stored := model[key]; stored && len(value)%2 == 0 {
				b.DeleteStored([]byte(key), len(value), 0)
			} else {
				b.Delete([]byte(key))
			}
			delete(model, key)
		} else {
			value := strings.Repeat("v", rng.IntN(2000))
			b.Set([]byte(key), []byte(value))
			model[key] = value
		}
		if rng.IntN(3) == 0 {
			_, err := b.Get([]byte(key))
			check(t, err)
		}
	}
	check(t, b.Commit())
}

// under returns Pebble's keys in a table.
func under(t *testing.T, p *Pebble, table byte) (keys []string) {
	t.Helper()
	for p, err := range scanRange(p.db, []byte{table}, []byte{table + 1}) {
		check(t, err)
		keys = append(keys, string(p.Key))
	}
	return keys
}

func TestGenerationsEndWithTheirLastKey(t *testing.T) {
	const keys, together = 100, 10
	disk := vfs.NewMem()
	open := func() *Pebble {
		p, err := OpenPebble("db", PebbleOptions{FS: disk, GenerationKeys: together})
		check(t, err)
		return p
	}
	p := open()
	for i := range keys {
		fill(t, p, fmt.Sprintf("r%03d", i), "v")
	}
	if got := len(p.generations.all); got != keys/together {
		t.Fatalf("%d generations of %d keys for %d", got, together, keys)
	}
	remove := func(from, to int) {
		for i := from; i < to; i++ {
			b := p.Batch()
			b.Delete(fmt.Appendf(nil, "r%03d", i))
			check(t, b.Commit())
		}
		fill(t, p, "a", "v") // what was emptied is dropped with the batch that follows
	}
	remove(0, 45)
	if got := len(p.generations.all); got != 7 {
		t.Errorf("%d generations are left, want six with keys and the current one", got)
	}
	check(t, p.Sync())
	check(t, p.Close())
	p = open()
	remove(45, 50)
	remove(50, 60)
	check(t, p.Sync())
	check(t, p.Close())
	p = open()
	defer func() { check(t, p.Close()) }()
	fill(t, p, "a", "v")
	if got := len(p.generations.all); got != 5 {
		t.Errorf("%d generations are left, want four with keys and the current one", got)
	}
	remove(60, keys)
	if got := len(p.generations.all); got != 1 {
		t.Errorf("%d generations are left, want the current one", got)
	}
	if left := under(t, p, tableGeneration); len(left) > 0 {
		t.Errorf("%q are left over", left)
	}
	for i := range p.generations.index.shards {
		if p.generations.index.shards[i].used > 0 {
			t.Fatal("hashes are left over")
		}
	}
}

// Nearly all keys are deleted again. So the current generation is often the only one.
func TestAStoreOpensAfterEachBatch(t *testing.T) {
	t.Parallel()
	rng := rand.New(rand.NewPCG(5, 6))
	disk, model := vfs.NewMem(), map[string]string{}
	for i := range 300 {
		p, err := OpenPebble("db", PebbleOptions{
			FS: disk, GenerationKeys: 1 + rng.IntN(4), SpareGenerations: 1 + rng.IntN(3),
		})
		if err != nil {
			t.Fatalf("after %d batches: %v", i, err)
		}
		changeAtRandom(t, rng, p, model, 20, 0.8)
		check(t, p.Sync())
		check(t, p.Close())
		p, err = OpenPebble("db", PebbleOptions{FS: disk, ReadOnly: true})
		if err != nil {
			t.Fatalf("after %d batches: %v", i+1, err)
		}
		wantAll(t, p, model)
		check(t, p.Close())
	}
}

// The limit in bytes bounds what is sorted in the current generation, and what a start reads.
func TestALargeValueFillsAGeneration(t *testing.T) {
	p := openPebble(t, t.TempDir(), PebbleOptions{GenerationBytes: 1000})
	for i := range 10 {
		fill(t, p, fmt.Sprint("r", i), "small")
	}
	if got := len(p.generations.all); got != 1 {
		t.Errorf("10 small values are in %d generations", got)
	}
	for i := range 10 {
		fill(t, p, fmt.Sprint("rl", i), strings.Repeat("v", 1000))
	}
	if got := len(p.generations.all); got != 10 {
		t.Errorf("10 large values are in %d generations, want one each", got)
	}
	fill(t, p, "rl9", strings.Repeat("w", 1000)) // which is in the current one
	fill(t, p, "r", "v")
	if got := len(p.generations.all); got != 11 {
		t.Errorf("after a large value was replaced there are %d generations, want 11", got)
	}
}

// It freezes how Pebble's keys and values are made from those of the store.
func TestGoldenGenerations(t *testing.T) {
	p := openPebble(t, t.TempDir(), PebbleOptions{GenerationKeys: 3})
	fill(t, p, "d", "due", "ra", "1")
	fill(t, p, "oa", "2")
	fill(t, p, "ub", "3")
	var all []byte
	show := func(key, value []byte) { all = append(append(append(append(all, key...), '='), value...), '\n') }
	for p, err := range scanRange(p.db, nil, nil) {
		check(t, err)
		show(p.Key, p.Value)
	}
	// What releases up to 0.1.0 wrote of row files.
	show(append(generationPrefix(tableDeletedRow, 7), 0, 0, 1, 44), []byte{0, 0, 1, 144})
	show(withRowFile(7, 300, 400, 1<<62))
	frozen, err := os.ReadFile("testdata/generations.hex")
	if got := hex.EncodeToString(all); err != nil || got != strings.ReplaceAll(string(frozen), "\n", "") {
		t.Errorf("they are %s, %v: old stores would no longer be read", got, err)
	}
}

// withRowFile returns the entry of a row file.
func withRowFile(number, rows, had uint32, digest uint64) (key, value []byte) {
	key = generationPrefix(tableRowFile, number)
	value = binary.BigEndian.AppendUint32(make([]byte, HeaderSize), rows)
	value = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(value, had), digest)
	Seal(value, key)
	return key, value
}

// The store is opened again with another seed in the options.
func TestAStoreHashesKeysByASeedOfItsOwn(t *testing.T) {
	seeded := func(b byte) PebbleOptions {
		return PebbleOptions{GenerationKeys: 2, Seed: func() [16]byte { return [16]byte{b} }}
	}
	hash := func(p *Pebble) uint64 { return p.generations.hash([]byte("rkey")) }
	dir := t.TempDir()
	p, err := OpenPebble(dir, seeded(1))
	check(t, err)
	fill(t, p, "ra", "1", "rb", "2", "rc", "3")
	was := hash(p)
	if other := openPebble(t, t.TempDir(), seeded(2)); hash(other) == was {
		t.Error("two seeds make one hash")
	}
	check(t, p.Sync())
	check(t, p.Close())
	again := openPebble(t, dir, seeded(2))
	if got, err := again.Get([]byte("ra")); hash(again) != was || err != nil || string(got) != "1" {
		t.Errorf("opened again it hashes otherwise, or has lost %q: %v", got, err)
	}
	value, err := again.get([]byte{tableSeed})
	check(t, err)
	value[3] ^= 1
	check(t, again.db.Set([]byte{tableSeed}, value, pebble.NoSync))
	if _, err := again.seed(PebbleOptions{}); !errors.Is(err, ErrCorrupt) {
		t.Errorf("a seed of which a bit flipped: %v", err)
	}
	check(t, again.db.Delete([]byte{tableSeed}, pebble.NoSync))
	if _, err := again.seed(PebbleOptions{}); err == nil {
		t.Error("a store that has lost its seed is taken for a new one")
	}
}

func TestAKeyThatIsWrittenToJoinsTheCurrentGeneration(t *testing.T) {
	p := openPebble(t, "db", PebbleOptions{FS: vfs.NewMem(), GenerationKeys: 2})
	for i := range 9 {
		fill(t, p, fmt.Sprint("r", i), "v")
	}
	fill(t, p, "r0", "again", "r4", "again")
	for _, key := range []string{"r0", "r4"} {
		wantValue(t, p, key, []byte("again"))
		if _, at, err := p.find([]byte(key)); err != nil || at.generation != p.generations.current() {
			t.Errorf("%s is in generation %d of %d, error %v", key, at.number, p.generations.current().number, err)
		}
	}
	wantScan(t, p, "r0", "r2", "r0=again", "r1=v")
}
