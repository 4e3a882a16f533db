// Package scheduler shows how a job shares one core with other goroutines.
package scheduler

import "runtime"

// Passes runs job on one core, and returns how many passes Go's scheduler made meanwhile. A job that never blocks or
// yields allows one for each time slice of 10 ms. The test must not be parallel.
func Passes(job func()) (passes int) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	done := make(chan struct{})
	go func() {
		defer close(done)
		job()
	}()
	for ; ; passes++ {
		select {
		case <-done:
			return passes
		default:
			runtime.Gosched()
		}
	}
}
