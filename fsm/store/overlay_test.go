package store

import (
	"fmt"
	"slices"
	"testing"
)

func TestAScanInABatchReadsOnlyTheWritesThatItYields(t *testing.T) {
	allocationsAfter := func(writes int) float64 {
		b := NewMem().Batch()
		for i := range writes {
			b.Set(fmt.Append(nil, "k", i), nil)
		}
		return testing.AllocsPerRun(10, func() {
			for range b.Scan([]byte("k"), nil) {
				break
			}
		})
	}
	if few, many := allocationsAfter(10), allocationsAfter(100_000); many > few+4 {
		t.Errorf("the first key takes %v allocations after 10 writes, and %v after 100,000", few, many)
	}
}

func TestAValueThatShrinksTakesNoMoreMemory(t *testing.T) {
	b := NewMem().Batch()
	b.Set([]byte("k"), []byte("0123456789"))
	b.Set([]byte("next"), []byte("other"))
	for _, value := range []string{"abcdef", "x", ""} {
		b.Set([]byte("k"), []byte(value))
		wantScan(t, b, "", "z", "k="+value, "next=other")
	}
	if held := len(b.(*overlay).values); held != 15 {
		t.Errorf("the batch holds %d bytes", held)
	}
}

func TestAScanInABatchSeesTheKeysFromBeforeItsStart(t *testing.T) {
	b := NewMem().Batch()
	for _, key := range []string{"a", "b", "d", "f"} {
		b.Set([]byte(key), nil)
	}
	for _, want := range [][]string{{"b", "d"}, {"b", "c"}} {
		var got []string
		for p := range b.Scan([]byte("b"), []byte("f")) {
			got = append(got, string(p.Key))
			b.Set([]byte("c"), nil)
		}
		if b.Delete([]byte("d")); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
