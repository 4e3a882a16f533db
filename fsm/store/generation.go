//go:build !wasip1

package store

import (
	"encoding/binary"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// Pebble keeps most keys in generations: groups of keys that were written at about the same time.
//
// New keys come in random order. The more such keys an LSM store has, the more often it rewrites
// each one. Here only the current generation grows, and it is small. Older ones move down the LSM
// levels without being rewritten. For example, after 300,000 new keys:
//
//	generation 1    131,072 keys    full
//	generation 2    131,072 keys    full
//	generation 3     37,856 keys    the current one: new keys go here
//
// A key of generation 1 that is written to again moves to generation 3. Once generation 1 has no
// keys left, it is dropped with one range deletion. If only few are left, they are moved too.
//
// An index in memory says which generation has a key, by the hash of the key. It is built at each start
// (generation_load.go), mostly from the index files of the full generations (indexing.go).
//
// A key's first byte names its table (fsm/store.go). Tables from 'o' on go into generations. Pebble has:
//
//	below 'o'         a key that is in no generation: there are few of them, or they come in order
//	'v' number …      about the index file of the generation with that number (see indexing)
//	'w'               the secret of the hash (see Pebble.seed)
//	'w' 0             up to which deadline all values are swept (swept.go)
//	'w' prefix …      the mark of an erase (purge.go)
//	'x', 'y'          left by releases up to 0.1.0 (see release010.go)
//	'z' number key    a key of the generation with that number
const (
	firstInGeneration = 'o' // so the record "r…" in generation 3 is Pebble's key 'z' 3 "r…"
	tableIndex        = 'v'
	tableSeed         = 'w'
	tableDeletedRow   = 'x'
	tableRowFile      = 'y'
	tableGeneration   = 'z'
	prefixSize        = 1 + 4 // table and number
)

func inGeneration(key []byte) bool { return len(key) > 0 && key[0] >= firstInGeneration }

// generations is the index in memory: it maps the hash of a key to its generation. As hashes collide,
// it may name extra generations, but it never leaves out the one that has the key.
//
// A key can move while it is read. One batch deletes it from generation 1 and stores it in
// generation 3. A reader that looks in 3 before the batch is committed, and in 1 after it, misses
// the key. So commit works in this order:
//
//	lock moving
//	    lock mu: the index has the key in 3 as well, and the counter moves goes from 40 to 41
//	    commit the batch
//	    lock mu: the index no longer has the key in 1, and moves goes to 42
//	unlock moving
//
// If a reader finds the key in none of the generations that lookup named, it calls movedSince. That
// waits until moving is free. If moves has changed since the lookup, the reader looks again. A
// reader that finds its key never waits for a commit.
//
// If you need both locks, take moving before mu. mu is never held while a batch is committed.
type generations struct {
	mu     sync.RWMutex
	index  hashIndex     // from the hash of a key to the tag of its generation
	all    []*generation // those with keys, ascending; the last is the current one
	moves  uint64        // grows before and after each commit that moves keys
	moving sync.RWMutex  // held while a batch that moves keys is committed

	hash func(key []byte) uint64 // of a key of the store, without Pebble's prefix
	// Once the store is loaded, Pebble.writing guards the fields below, and those of a generation
	// except its number and its file.
	//
	// maxKeys and maxBytes say when the current generation is full. spare is how many older generations
	// are tolerated even if they are almost empty (see victim).
	maxKeys, maxBytes, spare int
	addedKeys, addedBytes    int           // what was added to the current generation, deleted or not
	empty                    []*generation // dropped from all; the next batch deletes their ranges
}

type generation struct {
	number   uint32
	keys     int    // how many are stored
	size     int    // bytes of these keys and their values
	swept    int    // about how many swept rows it has besides (swept.go)
	spared   int    // how often deleteSweptRows has left those
	moveFrom []byte // the first key in Pebble that moveKeys has yet to move
	tracked  bool   // it has or had an index file, so batches record in tableIndex which keys it loses (see indexing)

	file atomic.Pointer[indexFile] // nil if it has no index file that can be used
}

// tag returns what the index stores instead of g's number: the low 12 bits of that number.
func (g *generation) tag() uint16 { return uint16(g.number % maxTags) }

// bounds returns the range of its keys in Pebble.
func (g *generation) bounds() (from, to []byte) {
	return generationPrefix(tableGeneration, g.number), generationPrefix(tableGeneration, g.number+1)
}

// indexBounds returns the range of Pebble's keys about its index file.
func (g *generation) indexBounds() (from, to []byte) {
	return generationPrefix(tableIndex, g.number), generationPrefix(tableIndex, g.number+1)
}

// current returns the generation that new keys go into.
func (s *generations) current() *generation { return s.all[len(s.all)-1] }

// startLocked adds a generation, which becomes the current one.
func (s *generations) startLocked(number uint32) {
	s.all = append(s.all, &generation{number: number})
	s.addedKeys, s.addedBytes = 0, 0
}

// dropLocked forgets a generation that has no keys left. The next batch deletes its ranges.
func (s *generations) dropLocked(g *generation) {
	s.all = slices.DeleteFunc(s.all, func(other *generation) bool { return other == g })
	s.empty = append(s.empty, g)
}

// lookup appends to found the generations that may have a key with hash h, the newest first. If
// none of them has it, pass moves to movedSince.
func (s *generations) lookup(found []*generation, h uint64) (_ []*generation, moves uint64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	var buffer [4]uint16
	if tags := s.index.find(buffer[:0], h); len(tags) > 0 {
		for _, g := range slices.Backward(s.all) {
			if slices.Contains(tags, g.tag()) {
				found = append(found, g)
			}
		}
	}
	return found, s.moves
}

// movedSince reports whether keys have moved since lookup returned moves.
func (s *generations) movedSince(moves uint64) bool {
	s.moving.RLock()
	defer s.moving.RUnlock()
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.moves != moves
}

func (s *generations) list() []*generation {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.Clone(s.all)
}

// snapshot returns a view of db, and all generations that can have keys in it.
func (s *generations) snapshot(db *pebble.DB) (view, []*generation) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return newView(db), slices.Clone(s.all)
}

// location says where a key is stored. The generation is nil if the key is in none, or not stored.
type location struct {
	*generation
	size int // bytes of key and value
}

// removedKey is a key that leaves its generation.
type removedKey struct {
	hash uint64
	location
}

// changes are what a batch does to the generations.
type changes struct {
	victim        *generation  // the sparse one that is being emptied (see victim), or nil
	added, moved  []uint64     // hashes of keys that come to the current one: new, or from an older one
	removed       []removedKey // deleted keys, and all that moved
	writtenBytes  int          // to the current generation
	replacedBytes int          // of keys and values in it that are overwritten
}

// commit calls write, which commits the batch, and applies c to the index. The order matters: see
// generations.
func (s *generations) commit(c changes, write func() error) error {
	if len(c.moved) > 0 {
		s.moving.Lock()
		defer s.moving.Unlock()
	}
	s.addKeys(c)
	if err := write(); err != nil {
		return err
	}
	if len(c.removed) > 0 {
		s.removeKeys(c)
	}
	return nil
}

func (s *generations) addKeys(c changes) {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.current()
	for _, hashes := range [][]uint64{c.added, c.moved} {
		for _, h := range hashes {
			s.index.add(h, g.tag())
		}
		g.keys += len(hashes)
		s.addedKeys += len(hashes)
	}
	g.size += c.writtenBytes - c.replacedBytes
	s.addedBytes += c.writtenBytes
	if len(c.moved) > 0 {
		s.moves++
	}
}

func (s *generations) removeKeys(c changes) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range c.removed {
		s.index.remove(k.hash, k.tag())
		k.generation.size -= k.location.size
		if k.keys--; k.keys == 0 && k.generation != s.current() {
			s.dropLocked(k.generation)
		}
	}
	if len(c.moved) > 0 {
		s.moves++
	}
}

// rotate starts the next generation if the current one is full, and adds to b the deletion of those
// that are empty. It reports whether it has done either.
func (s *generations) rotate(b *pebble.Batch) (changed bool, err error) {
	if g := s.current(); s.addedKeys >= s.maxKeys || s.addedKeys > 0 && s.addedBytes >= s.maxBytes {
		s.mu.Lock()
		s.startLocked(g.number + 1)
		if g.keys == 0 {
			s.dropLocked(g)
		}
		s.mu.Unlock()
		changed = true
	}
	for _, g := range s.empty {
		from, to := g.bounds()
		err = errors.Join(err, b.DeleteRange(from, to, nil))
		if g.tracked {
			from, to := g.indexBounds()
			err = errors.Join(err, b.DeleteRange(from, to, nil))
		}
		changed = true
	}
	s.empty = nil
	return changed, err
}

// generationPrefix returns the beginning of Pebble's keys about a generation.
func generationPrefix(table byte, number uint32) []byte {
	return binary.BigEndian.AppendUint32([]byte{table}, number)
}

func appendGenerationKey(b []byte, number uint32, key []byte) []byte {
	b = append(slices.Grow(b, prefixSize+len(key)), tableGeneration)
	b = binary.BigEndian.AppendUint32(b, number)
	return append(b, key...)
}

func generationNumber(key []byte) uint32 {
	var number [prefixSize - 1]byte
	copy(number[:], key[1:])
	return binary.BigEndian.Uint32(number[:])
}

const (
	spareGenerations = 8 // default of generations.spare
	// moveKeys moves up to as many keys and bytes as the batch writes anyway, plus these extras. So
	// generations are emptied faster than new ones fill up.
	extraKeys  = 64
	extraBytes = 256 << 10
)

// victim returns the generation whose keys should move to the current one, or nil.
//
// Without such moves, a few long-lived keys would keep many generations: if one key in a thousand
// stays, each generation keeps 131 of its 131,072 keys, and is never dropped. And there are only
// 4,096 tags.
//
// So the older generations have a limit: spare, plus twice as many as their keys need. Above it, the least
// full one is emptied. For example, the keys of 20 generations that are a tenth full need 2. The limit is
// 8 + 2*2 = 12, so one of the 20 is emptied. The cleaner of a log-structured file system works like that
// (Rosenblum and Ousterhout, 1991).
func (s *generations) victim() (least *generation) {
	older := s.all[:len(s.all)-1]
	needed, leastFill := 0.0, 0.0 // in full generations
	for _, g := range older {
		fill := max(float64(g.keys)/float64(s.maxKeys), float64(g.size)/float64(s.maxBytes))
		if least == nil || fill < leastFill {
			least, leastFill = g, fill
		}
		needed += min(fill, 1)
	}
	if len(older) <= s.spare+int(2*needed) {
		return nil
	}
	return least
}
