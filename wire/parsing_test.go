package wire

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestHowManyBodiesAreParsedAtOnce(t *testing.T) {
	for size, want := range map[int]int64{SmallBody: 300, SmallBody + 1: 255 + 15, mediumBody: 32 + 2, mediumBody + 1: 31, 1 << 20: 4, 32 << 20: 1} {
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

func TestOnlyLargeBodiesWaitBehindLargeOnes(t *testing.T) {
	for size, want := range map[int]bool{SmallBody + 1: true, mediumBody: true, mediumBody + 1: false} {
		synctest.Test(t, func(t *testing.T) {
			budget, finish := NewParseBudget(64<<20), make(chan struct{})
			defer close(finish)
			for range 24 {
				go budget.Do(771_000, func() { <-finish })
			}
			synctest.Wait()
			var parsed atomic.Int64
			for range 100 { // more than the reserve holds
				go budget.Do(size, func() { parsed.Add(1) })
			}
			synctest.Wait()
			if got := parsed.Load(); (got == 100) != want {
				t.Errorf("%d of 100 bodies of %d bytes are parsed while large ones wait", got, size)
			}
		})
	}
}
