//go:build !wasip1

// The simulation (tools/chaos) is built for wasip1. It has no disk, and leaves this file out.

package state

import (
	"runtime"
	"time"
)

const (
	// paceBytes is how many bytes flushes may read and write in a second. Compactions are paced
	// separately, at the same rate. A processor could do several times that.
	paceBytes = 16 << 20
	// minPause is the shortest pause. Timers are not much finer.
	minPause = time.Millisecond
	// maxPause is the longest pause. Closing the store waits for the work, and so for a pause.
	maxPause = 50 * time.Millisecond
	// maxLag limits the burst without pauses after an idle time to 50 ms worth of work: 0.8 MiB.
	maxLag = 50 * time.Millisecond
)

// pace implements fsm.PebbleOptions.Pace. It slows the store's background work down to paceBytes a
// second. The store calls pause after each 32 KiB, which are allowed 2 ms: if they took 0.5 ms,
// pause sleeps for 1.5 ms. Otherwise a flush would take a processor for some tenths of a second, on
// all nodes at about the same time, and requests would wait for it.
func pace() (pause func(n int64)) { return paced(time.Now, time.Sleep) }

// paced is pace with a clock that tests can replace.
func paced(now func() time.Time, sleep func(time.Duration)) (pause func(n int64)) {
	due := now() // the earliest time at which the work so far may be done
	return func(n int64) {
		due = due.Add(time.Duration(n * int64(time.Second) / paceBytes))
		switch early := due.Sub(now()); {
		case early >= minPause:
			sleep(min(early, maxPause))
		case early < -maxLag:
			due = now().Add(-maxLag)
			fallthrough
		default:
			runtime.Gosched() // no pause is due, but let requests run
		}
	}
}
