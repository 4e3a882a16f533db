// Package eventually lets a test wait for a condition, in real or in virtual time.
package eventually

import (
	"testing"
	"time"
)

// Timeout limits True and NoError. It is so long that a test reaches it only if something hangs.
const Timeout = 90 * time.Second

// True waits until ok returns true, and ends the test if that takes longer than Timeout:
//
//	eventually.True(t, "n1 to be ready", func() bool { return n1.Ready() == nil })
func True(t testing.TB, what string, ok func() bool) {
	t.Helper()
	if !poll(Timeout, 20*time.Millisecond, ok) {
		t.Fatalf("waited %v in vain for %s", Timeout, what)
	}
}

// NoError waits until try returns nil. After Timeout, it returns the last error. Its pauses grow longer
// than those of True, since its callers wait for other processes.
func NoError(try func() error) error { return NoErrorWithin(Timeout, try) }

// NoErrorWithin is NoError for something that may take longer than Timeout.
func NoErrorWithin(timeout time.Duration, try func() error) (err error) {
	poll(timeout, 250*time.Millisecond, func() bool {
		err = try()
		return err == nil
	})
	return err
}

// poll reports whether ok returned true in time. The pause between two calls grows, so that a long wait
// leaves the CPU to what it waits for. It is 5 ms plus 1/32 of the time waited, up to maxPause:
// 15 ms after 320 ms.
func poll(timeout, maxPause time.Duration, ok func() bool) bool {
	for began := time.Now(); !ok(); {
		waited := time.Since(began)
		if waited > timeout {
			return false
		}
		time.Sleep(min(5*time.Millisecond+waited/32, maxPause))
	}
	return true
}
