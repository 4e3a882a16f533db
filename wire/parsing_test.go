package wire

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestHowManyBodiesAreParsedAtOnce(t *testing.T) {
	for size, want := range map[int]int64{SmallBody: 300, SmallBody + 1: 255, 1 << 20: 4, 32 << 20: 1} {
		synctest.Test(t, func(t *testing.T) {
			budget, finish := NewParseBudget(128<<20), make(chan struct{})
			defer close(finish)
			var begun atomic.Int64
			for range 300 {
				go budget.Do(size, func() { begun.Add(1); <-finish })
			}
			synctest.Wait()
			if got := begun.Load(); got != want {
				t.Errorf("%d of 300 bodies of %d bytes are parsed at once, want %d", got, size, want)
			}
		})
	}
}
