package main

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestTheSlowestOrderMayStillBeWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReport(nil)
		afterASecond := func(keys int, slowest time.Duration) {
			t.Helper()
			time.Sleep(time.Second)
			if c := r.endSecond(); c.keys != keys || c.slowest != slowest {
				t.Errorf("%d keys, and the slowest took %v: want %d and %v", c.keys, c.slowest, keys, slowest)
			}
		}
		r.begin(0)
		afterASecond(0, time.Second)
		r.begin(1)
		r.end(1, nil, nil)
		afterASecond(1, 2*time.Second)
		r.end(0, nil, nil)
		afterASecond(1, 2*time.Second)
		afterASecond(0, 0)
	})
}
