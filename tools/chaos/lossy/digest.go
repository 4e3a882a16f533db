package lossy

import (
	"hash/maphash"
	"slices"
)

// digest stands for a text, to save memory. Two of a million collide once in 37 million runs.
type digest uint64

var seed = maphash.MakeSeed()

func digestOf[T comparable](value T) digest { return digest(maphash.Comparable(seed, value)) }

// digestSet holds a million digests in about 13 MiB, a third of what a map needs. The lowest 16 bits of a
// digest choose its bucket.
type digestSet [1 << 16][]digest

func (s *digestSet) has(d digest) bool { return slices.Contains(s[uint16(d)], d) }

func (s *digestSet) add(d digest) {
	if !s.has(d) {
		s[uint16(d)] = append(s[uint16(d)], d)
	}
}
