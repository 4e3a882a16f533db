//go:build !wasip1

package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// indexing writes index files in the background: one for each full generation. The file has the hashes
// of its keys, so opening the store and searching it need not read the keys themselves.
//
// A full generation never gets another key, but it loses some. So each batch that removes keys also
// stores their hashes, in a "removal". A removal is filed under the generation's key count before that
// batch, so a gap shows. For example, Pebble has these rows for generation 7 ('v' is tableIndex):
//
//	'v' 7            the description of its file (indexFile), with 131,072 keys
//	'v' 7 131,072    a removal: 40 hashes, and the bytes of these keys and their values
//	'v' 7 131,032    a removal: 2 hashes. So the generation has 131,030 keys now
//
// When the store opens, it adds the file's hashes to the index in memory, except those of the removals.
// If anything is missing or does not add up, it reads the keys, and the file is written again.
//
// A file could only lack a key if one were added to its generation later. That cannot happen:
//
//   - A generation with a 'v' row never becomes the current one again (findGenerations).
//   - A crash loses the newest batches first. So if it loses a key, it loses the description too.
//   - Releases without index files refuse to load a store that has a 'v' row.
type indexing struct {
	start   sync.Once
	running sync.WaitGroup
	wake    chan struct{} // has room for one: there may be a file to write or to delete
	stop    atomic.Bool
	pause   func(n int64) // see PebbleOptions.Pace
}

const (
	// Indexing pauses after about half a millisecond of work: that many keys, or bytes.
	pacedKeys, pacedValueBytes = 512, 512 << 10
	// While many files are written, Pebble is flushed after every filesPerFlush of them. An idle store
	// would otherwise keep their descriptions in memory, and lose the work if it is killed.
	filesPerFlush = 16
)

// StartIndexing implements Indexed. terms gives the words by which Search finds a key.
func (p *Pebble) StartIndexing(terms Terms) {
	if p.readOnly {
		return
	}
	p.indexing.start.Do(func() {
		p.indexing.running.Go(func() {
			for p.loading.wait() == nil && !p.indexing.stop.Load() {
				if err := p.indexAll(terms); err != nil && !errors.Is(err, errStopped) {
					p.events.log.Warn("an index file was not written, so starts and `onced key find` take longer: it is tried again with the next generation", "error", err)
				}
				<-p.indexing.wake
			}
		})
	})
}

func (x *indexing) wakeUp() {
	select {
	case x.wake <- struct{}{}:
	default:
	}
}

// cancel stops the indexing and waits for its end.
func (x *indexing) cancel() {
	x.stop.Store(true)
	x.wakeUp()
	x.running.Wait()
}

// indexAll deletes the files of generations that were dropped, and writes those that are missing.
func (p *Pebble) indexAll(terms Terms) error {
	all := p.generations.list()
	keep := make(map[string]bool, len(all))
	for _, g := range all {
		keep[indexName(g.number)] = true
	}
	if err := p.removeFiles(func(name string) bool { return anyIndexName.MatchString(name) && !keep[name] }); err != nil {
		return err
	}
	// The last of all is the current one, which gets no file. Write the newest first, as they stay longest.
	missing := slices.DeleteFunc(all[:len(all)-1], func(g *generation) bool { return g.file.Load() != nil })
	slices.Reverse(missing)
	many := len(missing) >= filesPerFlush
	for i, g := range missing {
		if many && i%(4*filesPerFlush) == 0 {
			p.events.log.Info("index files are written, which make starts and `onced key find` fast", "generations", len(missing), "done", i)
		}
		if err := p.index(g, terms); err != nil {
			return fmt.Errorf("generation %d: %w", g.number, err)
		}
		if many && (len(missing)-1-i)%filesPerFlush == 0 { // counted from the end, so the last file is flushed
			if err := p.flush(); err != nil {
				return err
			}
		}
	}
	if many {
		p.events.log.Info("all index files are written", "generations", len(missing))
	}
	return nil
}

// index writes the index file of g, which is full. Batches go on meanwhile.
func (p *Pebble) index(g *generation, terms Terms) error {
	it, keys, sweptUntil, err := p.beginIndex(g)
	if it == nil {
		return err
	}
	w := newIndexWriter(keys, p.generations.hash, terms)
	if err := errors.Join(p.addKeys(w, it, sweptUntil), it.Close()); err != nil {
		return err
	}
	file, err := w.write(p.fs, p.indexPath(g))
	if err != nil {
		return err
	}
	p.writing.Lock()
	defer p.writing.Unlock()
	if g.keys == 0 { // it was dropped meanwhile
		return nil
	}
	key := generationPrefix(tableIndex, g.number)
	if err := p.db.Set(key, sealNumbers(key, file.numbers()), pebble.NoSync); err != nil {
		return err
	}
	g.file.Store(file)
	return nil
}

// beginIndex returns an iterator over the rows of g, or nil if g was dropped, with the number of its keys and what is swept. It
// runs between two batches: the iterator sees the earlier ones, and all later ones store removals for g.
// It deletes the description and the removals of an earlier file.
func (p *Pebble) beginIndex(g *generation) (it *pebble.Iterator, keys int, sweptUntil int64, err error) {
	p.writing.Lock()
	defer p.writing.Unlock()
	if g.keys == 0 {
		return nil, 0, 0, nil
	}
	if g.tracked { // batches already store removals for g
		from, to := g.indexBounds()
		if err := p.db.DeleteRange(from, to, pebble.NoSync); err != nil {
			return nil, 0, 0, err
		}
	}
	g.tracked = true
	from, to := g.bounds()
	it, err = p.db.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: to})
	return it, g.keys, p.sweptUntil.Load(), err
}

func (p *Pebble) addKeys(w *indexWriter, it *pebble.Iterator, sweptUntil int64) error {
	keys, size := 0, 0 // since the last pause
	for ok := it.First(); ok; ok = it.Next() {
		if p.indexing.stop.Load() {
			return errStopped
		}
		value, err := it.ValueAndErr()
		if err != nil {
			return err
		}
		if key := it.Key()[prefixSize:]; !IsSwept(value, sweptUntil) {
			w.add(key, len(key)+len(value))
		}
		if keys, size = keys+1, size+len(value); keys >= pacedKeys || size >= pacedValueBytes {
			p.indexing.pause(pacedBytes) // pause counts work in bytes flushed: this is half a millisecond
			keys, size = 0, 0
		}
	}
	return it.Error()
}

// trackRemovals adds to b a removal for each generation that loses keys, and may have a file.
func trackRemovals(b *pebble.Batch, removed []removedKey) error {
	numbers := map[*generation][]uint64{} // each removal: the bytes removed, then the hashes
	for _, k := range removed {
		if !k.tracked { // its generation has no file, and none was begun
			continue
		}
		if numbers[k.generation] == nil {
			numbers[k.generation] = []uint64{0}
		}
		numbers[k.generation] = append(numbers[k.generation], k.hash)
		numbers[k.generation][0] += uint64(k.location.size)
	}
	for g, all := range numbers {
		key := removalKey(g.number, g.keys)
		if err := b.Set(key, sealNumbers(key, all), nil); err != nil {
			return err
		}
	}
	return nil
}

// removalKey returns Pebble's key for a removal. keys is the generation's count before it. That is
// inverted, so that later removals sort after earlier ones.
func removalKey(number uint32, keys int) []byte {
	return binary.BigEndian.AppendUint32(generationPrefix(tableIndex, number), ^uint32(keys))
}

var indexBuffers = sync.Pool{New: func() any { return new([]byte) }}

// loadIndexFile adds the keys of g to the index in memory, from its file and its removals. After an
// error it has changed nothing.
func (p *Pebble) loadIndexFile(g *generation, index *hashFiller) error {
	var file *indexFile
	var removed []uint64
	removedBytes := 0
	from, to := g.indexBounds()
	for pair, err := range scanRange(p.db, from, to) {
		if err != nil {
			return err
		}
		numbers, err := unsealNumbers(pair)
		switch {
		case err != nil: // returned below
		case len(pair.Key) == prefixSize: // the description, which comes before the removals
			file, err = parseIndexFile(numbers)
		case file == nil:
			err = fs.ErrNotExist // the process ended while the file was written
		case len(numbers) < 2 || !slices.Equal(pair.Key, removalKey(g.number, file.keys-len(removed))):
			err = errors.New("a removal is missing")
		default:
			removedBytes, removed = removedBytes+int(numbers[0]), append(removed, numbers[1:]...)
		}
		if err != nil {
			return err
		}
	}
	if file == nil || len(removed) > file.keys {
		return errors.New("its removals do not fit it")
	}
	f, err := p.fs.Open(p.indexPath(g))
	if err != nil {
		return err
	}
	defer f.Close()
	buffer := indexBuffers.Get().(*[]byte)
	defer indexBuffers.Put(buffer)
	if *buffer, err = file.read(f, hashesPage, *buffer); err != nil {
		return err
	}
	gone := make(map[uint64]int, len(removed)) // two keys may have the same hash
	for _, h := range removed {
		gone[h]++
	}
	for b := *buffer; len(b) > 0; b = b[8:] {
		if h := binary.BigEndian.Uint64(b); gone[h] > 0 {
			gone[h]--
		} else {
			index.add(h, g.tag())
		}
	}
	g.keys, g.size = file.keys-len(removed), file.size-removedBytes
	if p.sweptUntil.Load() > 0 {
		g.swept = len(removed) // unless their rows were deleted, which the store does not record
	}
	g.file.Store(file)
	return nil
}

// warnOfIndexFile logs why an index file cannot be used. A missing one is normal after a crash.
func (p *Pebble) warnOfIndexFile(g *generation, why error) {
	if !errors.Is(why, fs.ErrNotExist) {
		p.events.log.Warn("an index file is not used, and is written again from the keys: no key is lost", "file", p.indexPath(g), "error", why)
	}
}

// linkIndexFiles adds the index files to a checkpoint in dir. A file that was rewritten after the
// checkpoint fails its digests there, and is not used.
func (p *Pebble) linkIndexFiles(dir string) error {
	for _, g := range p.generations.list() {
		if g.file.Load() == nil {
			continue
		}
		if err := vfs.LinkOrCopy(p.fs, p.indexPath(g), p.fs.PathJoin(dir, indexName(g.number))); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// sealNumbers returns a value with a digest (see Seal) and these numbers, of 8 bytes each.
func sealNumbers(key []byte, numbers []uint64) []byte {
	value, _ := binary.Append(make([]byte, HeaderSize), binary.BigEndian, numbers) // numbers can always be encoded
	Seal(value, key)
	return value
}

func unsealNumbers(p Pair) ([]uint64, error) {
	payload, err := Unseal(p)
	var numbers []uint64
	for ; len(payload) >= 8; payload = payload[8:] {
		numbers = append(numbers, binary.BigEndian.Uint64(payload))
	}
	return numbers, err
}
