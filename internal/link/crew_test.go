package link

import (
	"net/http"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
)

func TestTheWorkersOfABurstEnd(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		c := NewClient(r.conn)
		synctest.Wait()
		before := runtime.NumGoroutine()
		for burst := 1; burst <= 2; burst++ { // the second needs as many workers again
			for range maxInFlight {
				begin(t.Context(), c, "wait")
			}
			if n := int(r.started.Load()); n != burst*maxInFlight {
				t.Fatalf("%d commands have started in %d bursts", n, burst)
			}
			for range maxInFlight {
				r.release <- struct{}{}
			}
			synctest.Wait()
			if kept := runtime.NumGoroutine() - before; kept > 2*maxIdle {
				t.Errorf("%d workers are kept", kept)
			}
		}
	})
}

func TestIdleWorkersKeepNoCommands(t *testing.T) {
	heap := func() int {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int(stats.HeapAlloc)
	}
	inBubble(t, func(t *testing.T, r *rig) {
		c := NewClient(r.conn)
		r.server.Handler = http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-r.release })
		synctest.Wait()
		before := heap()
		const size = 30 << 10
		for range maxIdle {
			begin(t.Context(), c, strings.Repeat("x", size))
		}
		close(r.release)
		synctest.Wait()
		if kept := heap() - before; kept > maxIdle*size/2 {
			t.Errorf("%d bytes are kept", kept)
		}
	})
}
