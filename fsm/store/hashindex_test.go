package store

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
)

// someHashes returns hashes that sometimes share a table, and their hashBits.
func someHashes(n int) []uint64 {
	all := make([]uint64, n)
	for i := range all {
		all[i] = rand.Uint64N(3)<<(64-hashShardBits) | rand.Uint64N(20)<<40 | rand.Uint64N(64)
	}
	return all
}

func TestHashIndexHoldsWhatAMapOfTagsHolds(t *testing.T) {
	var x hashIndex
	want := map[uint64][3]int{} // how often each hash is there with each tag, by the bits that are compared
	const shard = (hashShards - 1) << (64 - hashShardBits)
	left := map[uint16][]uint64{}
	for i, h := range someHashes(50_000) {
		k, tag := h&shard|uint64(max(uint32(h), 1)), uint16(rand.IntN(3))
		counts := want[k]
		if counts[tag] > 0 && rand.IntN(2) == 0 {
			x.remove(h, tag)
			counts[tag]--
		} else {
			x.add(h, tag)
			counts[tag]++
			left[tag] = append(left[tag], h)
		}
		want[k] = counts
		if i%500 > 0 {
			continue
		}
		for k, want := range want {
			var got [3]int
			for _, tag := range x.find(nil, k) {
				got[tag]++
			}
			if got != want {
				t.Fatalf("under %x: %v, want %v", k, got, want)
			}
		}
	}
	for tag := range maps.Keys(left) {
		for _, h := range left[tag] { // more often than it is there
			x.remove(h, tag)
		}
	}
	for i := range x.shards {
		if x.shards[i].used != 0 {
			t.Errorf("table %d still holds %d", i, x.shards[i].used)
		}
	}
}

func TestHashIndexGrows(t *testing.T) {
	var x hashIndex
	hashes := make([]uint64, 200_000)
	for i := range hashes {
		hashes[i] = rand.Uint64()
		x.add(hashes[i], uint16(i%maxTags))
	}
	var atOnce hashIndex
	filler := hashFiller{index: &atOnce}
	for _, h := range hashes {
		filler.add(h, 7)
	}
	filler.flush()
	for i, h := range hashes {
		if !slices.Contains(x.find(nil, h), uint16(i%maxTags)) || !slices.Contains(atOnce.find(nil, h), 7) {
			t.Fatalf("%x is lost", h)
		}
	}
	bytes := 0
	for i := range x.shards {
		bytes += len(x.shards[i].slots)
	}
	if most := len(hashes) * slotSize * 8 / 3; bytes > most {
		t.Errorf("%d bytes for %d hashes, want at most %d", bytes, len(hashes), most)
	}
}

func TestHashIndexWithoutAnything(t *testing.T) {
	var x hashIndex
	x.remove(7, 0)
	if len(x.find(nil, 7))+len(x.find(nil, 0)) > 0 {
		t.Error("an empty index has something")
	}
	x.add(0, 9) // it gets other hashBits, as 0 is a free slot
	if got := x.find(nil, 0); !slices.Equal(got, []uint16{9}) {
		t.Errorf("under 0: %v", got)
	}
	x.remove(0, 9)
	if len(x.find(nil, 0)) > 0 {
		t.Error("0 is still in it")
	}
}
