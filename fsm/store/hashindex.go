package store

import (
	"encoding/binary"
	"sync"
)

// hashIndex maps hashes of keys to tags. A tag says where the key is stored: it is the low 12
// bits of its generation's number (generation.go). The index takes 7 to 13 bytes for each key,
// without a pointer that the garbage collector would follow. The zero value is empty.
//
// It uses 40 of the 64 bits of a hash:
//
//	12 bits   choose one of 4,096 hash tables, the shards
//	24 bits   are ignored
//	28 bits   are stored in a slot of that table, beside the tag: hashBits
//
// With 100 million keys, one new key in 11,000 agrees with a stored one in these bits, and costs a
// read. For two such keys find returns the tags of both. A tag that was added twice is there twice.
type hashIndex struct {
	shards  [hashShards]hashShard
	filling [fillParts]sync.Mutex // one for each part: see hashFiller
}

const (
	// hashShards is the number of tables in an index. Each grows by itself, so no write waits long.
	hashShards    = 1 << hashShardBits
	hashShardBits = 12
	// minSlots is the size of the smallest table that is not empty.
	minSlots = 8
	// A slot is a little-endian number of 5 bytes: hashBits in its low 28 bits, and the tag above.
	slotSize     = 5
	hashBitCount = 28
	maxTags      = 1 << (8*slotSize - hashBitCount)
)

// hashShard is a hash table with open addressing and linear probing: an entry is in its home slot,
// or in the first free one after that. The size is a power of two. In a free slot, hashBits is 0.
type hashShard struct {
	slots []byte
	used  int
}

// locate returns the table of h, and the bits that stand for h in it.
func (x *hashIndex) locate(h uint64) (t *hashShard, hashBits uint32) {
	return &x.shards[h>>(64-hashShardBits)], max(uint32(h)%(1<<hashBitCount), 1)
}

// find appends the tags under h to tags.
func (x *hashIndex) find(tags []uint16, h uint64) []uint16 {
	t, hashBits := x.locate(h)
	if t.used == 0 {
		return tags
	}
	for at := t.home(hashBits); t.hashBits(at) != 0; at = t.next(at) {
		if t.hashBits(at) == hashBits {
			tags = append(tags, t.tag(at))
		}
	}
	return tags
}

func (x *hashIndex) add(h uint64, tag uint16) {
	t, hashBits := x.locate(h)
	if (t.used+1)*4 > t.size()*3 {
		t.grow()
	}
	t.add(hashBits, tag)
}

// remove removes one entry with this hash and tag.
func (x *hashIndex) remove(h uint64, tag uint16) {
	t, hashBits := x.locate(h)
	if t.used == 0 {
		return
	}
	for at := t.home(hashBits); t.hashBits(at) != 0; at = t.next(at) {
		if t.hashBits(at) == hashBits && t.tag(at) == tag {
			t.clear(at)
			return
		}
	}
}

func (t *hashShard) size() int                { return len(t.slots) / slotSize }
func (t *hashShard) home(hashBits uint32) int { return int(hashBits) & (t.size() - 1) }
func (t *hashShard) next(at int) int          { return (at + 1) & (t.size() - 1) }
func (t *hashShard) hashBits(at int) uint32 {
	return binary.LittleEndian.Uint32(t.slots[at*slotSize:]) % (1 << hashBitCount)
}
func (t *hashShard) tag(at int) uint16 {
	return binary.LittleEndian.Uint16(t.slots[at*slotSize+3:]) >> 4 // bits 28 to 39 of the slot
}

func (t *hashShard) set(at int, hashBits uint32, tag uint16) {
	binary.LittleEndian.PutUint32(t.slots[at*slotSize:], hashBits|uint32(tag)<<hashBitCount)
	t.slots[at*slotSize+4] = byte(tag >> 4)
}

// add adds an entry. There must be a free slot.
func (t *hashShard) add(hashBits uint32, tag uint16) {
	at := t.home(hashBits)
	for t.hashBits(at) != 0 {
		at = t.next(at)
	}
	t.set(at, hashBits, tag)
	t.used++
}

func (t *hashShard) grow() {
	old := *t
	*t = hashShard{slots: make([]byte, max(2*old.size(), minSlots)*slotSize)}
	for at := range old.size() {
		if hashBits := old.hashBits(at); hashBits != 0 {
			t.add(hashBits, old.tag(at))
		}
	}
}

// clear frees the slot gap. Searches end at a free slot, so an entry after the gap moves into it if
// a search for it would pass the gap.
func (t *hashShard) clear(gap int) {
	mask := t.size() - 1
	for at := t.next(gap); t.hashBits(at) != 0; at = t.next(at) {
		// If the entry's home is after the gap, a search for it does not pass the gap.
		if home := t.home(t.hashBits(at)); (at-home)&mask >= (at-gap)&mask {
			t.set(gap, t.hashBits(at), t.tag(at))
			gap = at
		}
	}
	t.set(gap, 0, 0)
	t.used--
}

const (
	fillPartBits = 8
	fillParts    = 1 << fillPartBits
	fillAtOnce   = 4096
)

// hashFiller adds many hashes to an index. Several fillers may work at the same time, but nothing
// else may use the index until all are flushed.
//
// An index of 100 million keys has 700 MiB, so each add in a random place would miss the CPU's cache.
// A filler therefore divides the index into 256 parts, each of 16 shards and about 3 MiB. It collects
// the hashes for each part, and adds 4,096 of them at once.
type hashFiller struct {
	index *hashIndex
	parts [fillParts][]uint64 // hashes, each with its tag in 12 of the ignored bits
}

func (f *hashFiller) add(h uint64, tag uint16) {
	i := h >> (64 - fillPartBits)
	f.parts[i] = append(f.parts[i], h&^((maxTags-1)<<hashBitCount)|uint64(tag)<<hashBitCount)
	if len(f.parts[i]) == fillAtOnce {
		f.flushPart(int(i))
	}
}

func (f *hashFiller) flush() {
	for i := range f.parts {
		f.flushPart(i)
	}
}

func (f *hashFiller) flushPart(i int) {
	f.index.filling[i].Lock()
	defer f.index.filling[i].Unlock()
	f.index.prefetch(f.parts[i])
	for _, h := range f.parts[i] {
		f.index.add(h, uint16(h>>hashBitCount%maxTags))
	}
	f.parts[i] = f.parts[i][:0]
}

// prefetch makes the processor load the slots of all these hashes at the same time. Otherwise each
// add would wait for its own. The sum only keeps the compiler from leaving out the reads.
//
//go:noinline
func (x *hashIndex) prefetch(hashes []uint64) (sum uint16) {
	for _, h := range hashes {
		t, hashBits := x.locate(h)
		if len(t.slots) > 0 {
			sum += t.tag(t.home(hashBits))
		}
	}
	return sum
}
