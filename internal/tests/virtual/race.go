//go:build race

package virtual

import "runtime"

// In Go 1.26, all timers of a test in virtual time share one context of the race detector. If two threads
// fire such timers at once, the process dies with "ThreadSanitizer: CHECK failed" (golang/go#78156). So only
// one thread runs. The detector still finds races: it looks for missing synchronization, not for overlap.
func init() { runtime.GOMAXPROCS(1) }
