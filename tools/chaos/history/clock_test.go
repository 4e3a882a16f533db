package history

import (
	"io"
	"reflect"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestWatchClockRecordsStepsButNoStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ms = Nano(time.Millisecond)
		var offset, stall atomic.Int64
		began, w := time.Now(), NewWriter(io.Discard, Run{})
		stop := w.WatchClock(func() Nano { return Span(time.Since(began)) }, func() time.Time {
			time.Sleep(time.Duration(stall.Swap(0)))
			return time.Now().Add(time.Duration(offset.Load()))
		})
		time.Sleep(10 * time.Millisecond)
		stall.Store(int64(500 * ms))
		for _, by := range []Nano{2000 * ms, 30 * ms, 30 * ms, -700 * ms} {
			time.Sleep(time.Second)
			offset.Add(int64(by))
		}
		stop()
		h, err := w.Finish(End{})
		want := []*ClockStep{{1000 * ms, 1020 * ms, 2000 * ms}, {3000 * ms, 3020 * ms, 60 * ms}, {4000 * ms, 4010 * ms, -700 * ms}}
		if err != nil || !reflect.DeepEqual(h.ClockSteps, want) {
			t.Errorf("%v; it has recorded:\n%s", err, write(t, h))
		}
	})
}
