package jsonbody

import (
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestHowManyBodiesAreParsedAtOnce(t *testing.T) {
	for _, c := range []struct{ budget, body, want int64 }{
		{128 << 20, SmallBody, 300},
		{128 << 20, SmallBody + 1, 63},
		{128 << 20, mediumBody, 8},
		{128 << 20, mediumBody + 1, 31},
		{128 << 20, 1 << 20, 4},
		{128 << 20, 32 << 20, 1},
		{1 << 20, mediumBody, 2},
		{1 << 20, mediumBody + 1, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			budget, finish := NewParseBudget(c.budget), make(chan struct{})
			defer close(finish)
			var begun atomic.Int64
			for range 300 {
				go budget.Do(int(c.body), func() { begun.Add(1); <-finish })
			}
			synctest.Wait()
			if got := begun.Load(); got != c.want {
				t.Errorf("%+v: %d of 300 bodies are parsed at once", c, got)
			}
		})
	}
}

func TestABodyWaitsInOrderInTheQueueOfItsSize(t *testing.T) {
	// With 32 MiB, the medium queue holds two of M, and the large one for two of L.
	sizes := map[rune]int{'s': SmallBody, 'm': SmallBody + 1, 'M': mediumBody, 'l': mediumBody + 1, 'L': 512 << 10, 'X': 8 << 20}
	for _, c := range []struct {
		name, arrivals string
		waits          []int // in seconds, if each body takes one second to parse
	}{
		{"a small body never waits", "MMMLLLs", []int{0, 0, 1, 0, 0, 1, 0}},
		{"a medium body passes large ones", "LLLmM", []int{0, 0, 1, 0, 0}},
		{"a large body passes medium ones", "MMMlL", []int{0, 0, 1, 0, 0}},
		{"medium bodies do not use the idle large queue", "MMMMM", []int{0, 0, 1, 1, 2}},
		{"large bodies do not use the idle medium queue", "LLl", []int{0, 0, 1}},
		{"a medium body that would fit waits for its turn", "MmMm", []int{0, 0, 1, 1}},
		{"a large body that would fit waits for its turn", "LlLl", []int{0, 0, 1, 1}},
		{"a body beyond the budget has its queue to itself", "lXlM", []int{0, 1, 2, 0}},
		{"two full queues advance side by side", "MLMLMLMLML", []int{0, 0, 0, 0, 1, 1, 1, 1, 2, 2}},
	} {
		synctest.Test(t, func(t *testing.T) {
			budget, start, waits := NewParseBudget(32<<20), time.Now(), make([]int, len(c.arrivals))
			var all sync.WaitGroup
			for i, body := range c.arrivals {
				all.Go(func() {
					budget.Do(sizes[body], func() {
						waits[i] = int(time.Since(start).Seconds())
						time.Sleep(time.Second)
					})
				})
				synctest.Wait()
			}
			if all.Wait(); !slices.Equal(waits, c.waits) {
				t.Errorf("%s: the bodies %s wait for %v seconds, want %v", c.name, c.arrivals, waits, c.waits)
			}
		})
	}
}
