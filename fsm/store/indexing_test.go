//go:build !wasip1

package store

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// lastByte is the Terms of these tests.
func lastByte(key []byte) [][]byte { return [][]byte{key[len(key)-1:]} }

func indexAll(t *testing.T, p *Pebble) {
	t.Helper()
	check(t, p.loading.wait())
	check(t, p.indexAll(lastByte))
}

// search returns the keys that Search yields for a term and that have it, and how many it yields.
func search(t *testing.T, p *Pebble, term string) (found []string, yielded int) {
	t.Helper()
	for pair, err := range p.Search([][]byte{[]byte(term)}, []byte("r"), []byte("s")) {
		check(t, err)
		if yielded++; strings.HasSuffix(string(pair.Key), term) {
			found = append(found, string(pair.Key))
		}
	}
	return found, yielded
}

// wantExactly checks that p has the keys of model, whichever way they are read, and that it has
// counted neither more nor fewer.
func wantExactly(t *testing.T, p *Pebble, model map[string]string) {
	t.Helper()
	size := 0
	withTerm := map[string][]string{}
	for _, key := range slices.Sorted(maps.Keys(model)) {
		wantValue(t, p, key, []byte(model[key]))
		size += len(key) + len(model[key])
		withTerm[key[len(key)-1:]] = append(withTerm[key[len(key)-1:]], key)
	}
	for term := range strings.SplitSeq("0123456789", "") {
		if got, _ := search(t, p, term); !slices.Equal(got, withTerm[term]) {
			t.Fatalf("the search for %s finds %v, want %v", term, got, withTerm[term])
		}
	}
	keys, hashes := 0, 0
	for _, g := range p.generations.all {
		keys, size = keys+g.keys, size-g.size
	}
	for _, shard := range &p.generations.index.shards {
		hashes += shard.used
	}
	if keys != len(model) || hashes != len(model) || size != 0 {
		t.Fatalf("it counts %d keys and %d hashes, want %d, and lacks %d bytes", keys, hashes, len(model), size)
	}
}

func indexFiles(t *testing.T, disk vfs.FS, dir string) (paths []string) {
	t.Helper()
	names, err := disk.List(dir)
	check(t, err)
	slices.Sort(names)
	for _, name := range names {
		if strings.HasSuffix(name, indexSuffix) {
			paths = append(paths, disk.PathJoin(dir, name))
		}
	}
	return paths
}

func fileContent(t *testing.T, disk vfs.FS, path string) []byte {
	t.Helper()
	f, err := disk.Open(path)
	check(t, err)
	content, err := io.ReadAll(f)
	check(t, errors.Join(err, f.Close()))
	return content
}

// In each life the store changes at random while it writes index files. It ends by a power cut, or
// goes on as a checkpoint. Then some of its files are damaged, or replaced by any earlier one.
func TestNoKeyLooksNewAfterKillsDamageAndCheckpoints(t *testing.T) {
	for name, hash := range map[string]func([]byte) uint64{"hashes": nil, "hashes that collide": fewHashes} {
		t.Run(name, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(5, 6))
			disk, dir := vfs.NewCrashableMem(), "db"
			models := []map[string]string{{}} // after each batch
			var earlier [][]byte
			used, lives := 0, 30
			if testing.Short() {
				lives = 10
			}
			for life := range lives {
				p, err := OpenPebble(dir, PebbleOptions{FS: disk, GenerationKeys: 3 + rng.IntN(9), SpareGenerations: 1 + rng.IntN(8), CacheBytes: 1 << 20, MemTableBytes: 64 << 10, Hash: hash})
				check(t, err)
				last, err := p.Get([]byte("m"))
				check(t, errors.Join(err, p.loading.wait()))
				kept, _ := strconv.Atoi(string(last))
				models = models[:kept+1]
				for _, g := range p.generations.all {
					if g.file.Load() != nil {
						used++
					}
				}
				wantExactly(t, p, models[kept])
				inBackground := life%2 == 0
				if inBackground {
					p.StartIndexing(lastByte)
				}
				for range rng.IntN(12) {
					model := maps.Clone(models[len(models)-1])
					changeAtRandom(t, rng, numbering{p, len(models)}, model, 90, []float64{0.2, 0.2, 0.9}[life%3])
					models = append(models, model)
					if !inBackground && rng.IntN(2) == 0 {
						indexAll(t, p)
					}
					if rng.IntN(4) == 0 {
						check(t, p.Sync())
					}
				}
				wantExactly(t, p, models[len(models)-1])
				if life%5 == 0 {
					dir = fmt.Sprint("copy", life)
					check(t, p.Checkpoint(dir))
				}
				disk = disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: []int{0, 100, 100}[rng.IntN(3)], RNG: rng})
				check(t, p.Close())
				for _, path := range indexFiles(t, disk, dir) {
					content := fileContent(t, disk, path)
					earlier = append(earlier, bytes.Clone(content))
					switch kind := rng.IntN(12); {
					case len(content) == 0 || kind > 2:
						continue
					case kind == 0:
						content[rng.IntN(len(content))] ^= 1 << rng.IntN(8)
					case kind == 1:
						content = content[:rng.IntN(len(content))]
					default:
						content = earlier[rng.IntN(len(earlier))]
					}
					putFile(t, disk, path, content)
				}
			}
			if used < lives/3 {
				t.Errorf("only %d index files were used by a start", used)
			}
		})
	}
}

// numbering is a Store whose next batch stores its number under "m".
type numbering struct {
	Store
	number int
}

func (n numbering) Batch() Batch {
	b := n.Store.Batch()
	b.Set([]byte("m"), []byte(strconv.Itoa(n.number)))
	return b
}

// indexed returns a disk with three full generations of 1,000 keys, with index files, and a current
// one with a single key. The first generation has lost two keys since. Only r0500-x has the term x.
func indexed(t *testing.T) (disk *vfs.MemFS, model map[string]string) {
	t.Helper()
	disk, model = vfs.NewMem(), map[string]string{}
	p, err := OpenPebble("db", PebbleOptions{FS: disk, GenerationKeys: 1000, CacheBytes: 4 << 20, Hash: xxhash.Sum64})
	check(t, err)
	for first := 0; first <= 3000; first += 1000 {
		b := p.Batch()
		for i := first; i < min(first+1000, 3001); i++ {
			key := strings.Replace(fmt.Sprintf("r%04d", i), "r0500", "r0500-x", 1)
			b.Set([]byte(key), []byte("v"))
			model[key] = "v"
		}
		check(t, b.Commit())
	}
	indexAll(t, p)
	for _, key := range []string{"r0001", "r0002"} {
		b := p.Batch()
		b.Delete([]byte(key))
		delete(model, key)
		check(t, b.Commit())
	}
	check(t, errors.Join(p.Sync(), p.Close()))
	return disk, model
}

// reopened opens the store of indexed. It returns how many keys the start has read.
func reopened(t *testing.T, disk vfs.FS, log io.Writer) (p *Pebble, read int64) {
	t.Helper()
	var hashed atomic.Int64
	p = openPebble(t, "db", PebbleOptions{FS: disk, GenerationKeys: 1000, CacheBytes: 4 << 20, Log: slog.New(slog.NewTextHandler(log, nil)), Hash: func(key []byte) uint64 {
		hashed.Add(1)
		return xxhash.Sum64(key)
	}})
	check(t, p.loading.wait())
	return p, hashed.Load()
}

func TestAStartAndASearchReadFewKeys(t *testing.T) {
	disk, model := indexed(t)
	p, read := reopened(t, disk, io.Discard)
	if read != 1 {
		t.Errorf("the start read %d keys, want the one of the current generation", read)
	}
	if found, yielded := search(t, p, "x"); len(found) != 1 || yielded != runKeys+1 {
		t.Errorf("a search found %v among %d keys, want one run and the current generation", found, yielded)
	}
	if _, yielded := search(t, p, "y"); yielded != 1 {
		t.Errorf("a search for what no key has read %d keys", yielded)
	}
	wantExactly(t, p, model)
	if got, want := p.Size()-int64(p.db.Metrics().DiskSpaceUsage()), 3*1000*8; got < int64(want) {
		t.Errorf("the size counts %d bytes of index files, want at least %d", got, want)
	}
	// If this fails, files of the last release would be misread: raise indexVersion.
	if got := xxhash.Sum64(fileContent(t, disk, "db/"+indexName(1))); got != 0x8d02a7ed4aae43a9 {
		t.Errorf("the file has the digest %#x", got)
	}
}

func TestAnIndexInDoubtIsWrittenAgain(t *testing.T) {
	first, description := "db/"+indexName(1), generationPrefix(tableIndex, 1)
	inFile := func(change func([]byte) []byte) func(*testing.T, vfs.FS) {
		return func(t *testing.T, disk vfs.FS) { putFile(t, disk, first, change(fileContent(t, disk, first))) }
	}
	inPebble := func(change func(*pebble.DB) error) func(*testing.T, vfs.FS) {
		return func(t *testing.T, disk vfs.FS) {
			db, err := pebble.Open("db", damaging(t, disk))
			check(t, err)
			check(t, errors.Join(change(db), db.Flush(), db.Close()))
		}
	}
	for name, test := range map[string]struct {
		damage func(*testing.T, vfs.FS)
		warns  bool
	}{
		"a hash":     {inFile(func(b []byte) []byte { b[7]++; return b }), true},
		"a run":      {inFile(func(b []byte) []byte { b[8*1000+3]++; return b }), true},
		"the terms":  {inFile(func(b []byte) []byte { clear(b[len(b)-5000:]); return b }), true},
		"cut short":  {inFile(func(b []byte) []byte { return b[:4000] }), true},
		"no file":    {func(t *testing.T, disk vfs.FS) { check(t, disk.Remove(first)) }, false},
		"other file": {func(t *testing.T, disk vfs.FS) { putFile(t, disk, first, fileContent(t, disk, "db/"+indexName(2))) }, true},

		"the description": {inPebble(func(db *pebble.DB) error { return db.Set(description, []byte("?"), pebble.NoSync) }), true},
		"no description":  {inPebble(func(db *pebble.DB) error { return db.Delete(description, pebble.NoSync) }), false},
		"no removal":      {inPebble(func(db *pebble.DB) error { return db.Delete(removalKey(1, 1000), pebble.NoSync) }), true},
		"another version": {inPebble(func(db *pebble.DB) error {
			return db.Set(description, sealNumbers(description, []uint64{indexVersion + 1, 0, 0, 0, 0, 0, 0, 0, 0}), pebble.NoSync)
		}), true},
	} {
		t.Run(name, func(t *testing.T) {
			disk, model := indexed(t)
			test.damage(t, disk)
			var log bytes.Buffer
			t.Run("damaged", func(t *testing.T) {
				p, _ := reopened(t, disk, &log)
				wantExactly(t, p, model)
				indexAll(t, p)
				check(t, p.Sync())
			})
			if warns := strings.Contains(log.String(), first); warns != test.warns {
				t.Errorf("the log has %q", &log)
			}
			p, read := reopened(t, disk, io.Discard)
			if _, yielded := search(t, p, "x"); read != 1 || yielded != runKeys+1 {
				t.Errorf("the next start read %d keys, and a search %d", read, yielded)
			}
		})
	}
}

// If the current generation is empty, a start finds the one before it last. That must get no keys,
// even while its file cannot be read.
func TestAGenerationWithAnIndexFileGetsNoMoreKeys(t *testing.T) {
	disk, model := indexed(t)
	last := "db/" + indexName(3)
	t.Run("empty the current one", func(t *testing.T) {
		p, _ := reopened(t, disk, io.Discard)
		b := p.Batch()
		for _, key := range []string{"r3000", "r2999"} {
			b.Delete([]byte(key))
			delete(model, key)
		}
		check(t, errors.Join(b.Commit(), p.Sync()))
	})
	check(t, disk.Rename(last, "away"))
	t.Run("add a key", func(t *testing.T) {
		p, _ := reopened(t, disk, io.Discard)
		fill(t, p, "r4000", "new")
		model["r4000"] = "new"
		check(t, p.Sync())
	})
	check(t, disk.Rename("away", last))
	p, _ := reopened(t, disk, io.Discard)
	wantExactly(t, p, model)
}

func TestKeysLeaveWhileTheirIndexFileIsWritten(t *testing.T) {
	for _, leave := range [][]string{{"r1"}, {"r1", "r2"}} {
		disk, model := stored(t, nil, "r1", "a", "r2", "b", "r3", "c"), map[string]string{"r1": "a", "r2": "b", "r3": "c"}
		t.Run("write", func(t *testing.T) {
			p := openPebble(t, "db", PebbleOptions{FS: disk})
			check(t, p.loading.wait())
			check(t, p.indexAll(func(key []byte) [][]byte {
				for _, moves := range leave {
					fill(t, p, moves, "moved")
					model[moves] = "moved"
				}
				return lastByte(key)
			}))
			wantExactly(t, p, model)
			indexAll(t, p)
			// A generation that has lost all its keys leaves nothing behind.
			if files, keys := indexFiles(t, disk, "db"), under(t, p, tableIndex); len(files) != 2-len(leave) || len(keys) != 2*len(files) {
				t.Errorf("without %v there are the files %v, and the keys %q", leave, files, keys)
			}
			check(t, p.Sync())
		})
		wantExactly(t, openPebble(t, "db", PebbleOptions{FS: disk}), model)
	}
}

// Releases without index files refuse a store with any key from 'o' to 'v'.
func TestEarlierReleasesCannotWriteToAStoreWithIndexFiles(t *testing.T) {
	disk, _ := indexed(t)
	p, _ := reopened(t, disk, io.Discard)
	for _, err := range scanRange(p.db, []byte("o"), []byte("w")) {
		check(t, err)
		return
	}
	t.Error("there is no key that they refuse")
}

func TestGenerationsWithTheSameTagAreToldApart(t *testing.T) {
	disk := stored(t, nil, "r1", "a")
	db, err := pebble.Open("db", damaging(t, disk))
	check(t, err)
	model := map[string]string{"r1": "a"}
	for i, number := range []uint32{257, 1 + maxTags, 1 + 2*maxTags} {
		key := fmt.Sprint("r", 2+i)
		model[key] = "b"
		check(t, db.Set(appendGenerationKey(nil, number, []byte(key)), []byte("b"), pebble.NoSync))
	}
	check(t, errors.Join(db.Flush(), db.Close()))
	p := openPebble(t, "db", PebbleOptions{FS: disk})
	indexAll(t, p)
	wantExactly(t, p, model)
	if found, _ := p.generations.lookup(nil, p.generations.hash([]byte("r2"))); len(found) != 1 {
		t.Errorf("a key of generation 257 is looked for in %d", len(found))
	}
}

func TestIndexingDeletesOnlyItsOwnFiles(t *testing.T) {
	disk := vfs.NewMem()
	p, err := OpenPebble("db", PebbleOptions{FS: disk})
	check(t, err)
	defer p.Close()
	for _, name := range []string{indexName(7), "backup.index"} {
		f, err := disk.Create("db/"+name, vfs.WriteCategoryUnspecified)
		check(t, err)
		check(t, f.Close())
	}
	indexAll(t, p)
	if left := indexFiles(t, disk, "db"); !slices.Equal(left, []string{"db/backup.index"}) {
		t.Errorf("the files are %q", left)
	}
}
