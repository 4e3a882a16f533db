package state

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestPace(t *testing.T) { synctest.Test(t, testPace) }

func testPace(t *testing.T) {
	if defaultDisk().(directories).pebble.Pace == nil {
		t.Error("the store of a node is not paced")
	}
	const step = paceBytes / 1000 // due a millisecond after the one before
	pause := pace()
	work := func(steps int, each time.Duration) (rested time.Duration) {
		startedAt := time.Now()
		for range steps {
			time.Sleep(each)
			pause(step)
		}
		return time.Since(startedAt) - time.Duration(steps)*each
	}
	about := func(what string, got, want time.Duration) {
		t.Helper()
		if got < want-2*minPause || got > want+2*minPause {
			t.Errorf("%s it rests for %v, want %v", what, got, want)
		}
	}
	about("in 100 ms, of which 25 are work,", work(100, time.Millisecond/4), 75*time.Millisecond)
	about("where the work itself is too slow", work(100, 3*time.Millisecond), 0)
	about("as it makes up for that", work(20, 0), 0)
	about("once it has made up for what it may", work(100, 0), 70*time.Millisecond)
	startedAt := time.Now()
	pause(paceBytes)
	if got := time.Since(startedAt); got != maxPause {
		t.Errorf("after a second's work at once it rests for %v, want %v", got, maxPause)
	}
}
