// Package eventually lets a test wait for a condition, in real or in virtual time.
package eventually

import (
	"testing"
	"time"
)

// Timeout limits every wait. It is so long that a test reaches it only if something hangs.
const Timeout = 90 * time.Second

// True waits until ok returns true, and ends the test if that takes longer than Timeout:
//
//	eventually.True(t, "n1 to be ready", func() bool { return n1.Ready() == nil })
//
// The pause between two calls grows from 5 to 20 ms, so that a long wait takes little CPU time.
func True(t testing.TB, what string, ok func() bool) {
	t.Helper()
	for began := time.Now(); !ok(); {
		waited := time.Since(began)
		if waited > Timeout {
			t.Fatalf("waited %v in vain for %s", Timeout, what)
		}
		time.Sleep(min(5*time.Millisecond+waited/32, 20*time.Millisecond))
	}
}
