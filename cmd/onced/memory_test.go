package main

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
)

func TestMemoryIsSharedOut(t *testing.T) {
	const MiB = 1 << 20
	for limit, want := range map[memory]struct{ cache, heap, buffered int64 }{
		0:          {128, 0, 1},
		32 * MiB:   {8, 20, 8},
		256 * MiB:  {32, 198, 64},
		1024 * MiB: {128, 793, 256},
		8192 * MiB: {128, 7244, 256},
	} {
		if got := limit.cache() / MiB; got != want.cache {
			t.Errorf("of %d bytes the caches take %d MiB, want %d", limit, got, want.cache)
		}
		if got := limit.heap() / MiB; limit > 0 && got != want.heap {
			t.Errorf("of %d bytes the heap takes %d MiB, want %d", limit, got, want.heap)
		}
		if got := int64(limit.buffered(256*MiB)) / MiB; got != want.buffered {
			t.Errorf("of %d bytes the gateway buffers %d MiB, want %d", limit, got, want.buffered)
		}
	}
}

func TestTheEnvironmentDecidesOfTheHeap(t *testing.T) {
	const limit memory = 1 << 30
	before := debug.SetMemoryLimit(-1)
	defer debug.SetMemoryLimit(before)
	for variable, want := range map[string]int64{"": limit.heap(), "1GiB": before} {
		t.Setenv("GOMEMLIMIT", variable)
		debug.SetMemoryLimit(before)
		limit.limitHeap()
		if got := debug.SetMemoryLimit(-1); got != want {
			t.Errorf("with GOMEMLIMIT=%s the limit is %d, want %d", variable, got, want)
		}
	}
}

func TestPercentOfGarbage(t *testing.T) {
	for live, want := range map[uint64]int{0: 400, minHeap: 400, maxGarbage: 100, 2 * maxGarbage: 50, 1 << 40: minPercent} {
		if got := percentFor(live); got != want {
			t.Errorf("%d bytes are live: %d %%, want %d", live, got, want)
		}
	}
}

func TestTheCollectorFollowsTheHeap(t *testing.T) {
	percent := func() uint64 {
		s := []metrics.Sample{{Name: "/gc/gogc:percent"}}
		metrics.Read(s)
		return s[0].Value.Uint64()
	}
	defer debug.SetGCPercent(debug.SetGCPercent(77))
	t.Setenv("GOGC", "77")
	tuneGC()
	t.Setenv("GOGC", "")
	t.Setenv("GOMEMLIMIT", "1GiB")
	if tuneGC(); percent() != 77 {
		t.Errorf("GOGC is %d, though the environment sets it", percent())
	}
	t.Setenv("GOMEMLIMIT", "")
	tuneGC()
	live := make([]byte, 2*maxGarbage)
	runtime.GC()
	eventually.True(t, "GOGC to be between 25 and 50", func() bool { return percent() >= 25 && percent() <= 50 })
	runtime.KeepAlive(live)
}
