//go:build race

package virtual

import (
	"sync"
	"testing"
	"time"
)

func TestConcurrentTimersDoNotCrashTheRaceDetector(t *testing.T) {
	Test(t, func(*testing.T) {
		var all sync.WaitGroup
		for range 8 {
			all.Go(func() {
				for range 10_000 {
					<-time.After(0)
				}
			})
		}
		all.Wait()
	})
}
