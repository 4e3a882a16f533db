package main

import (
	"log/slog"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// This file tunes the garbage collector, and fits caches and buffers into the process's memory limit.

const (
	// maxGarbage is about how much garbage may exist before the garbage collector runs. Go's default
	// is the size of the live heap. With few keys that is 25 MiB, and the collector would run eight
	// times a second under load. With many keys, gigabytes of garbage would accumulate.
	maxGarbage = 96 << 20
	// minPercent is the lowest GOGC, so that the collector does not run too often. It applies to a
	// live heap above 480 MiB, which may then grow by a fifth, and so by more than maxGarbage.
	minPercent = 20
	// minHeap is the smallest live heap that percentFor assumes. Before the collector's first run, Go
	// reports a size of 0, and much may be allocated until that run has ended.
	minHeap = 24 << 20
)

// tuneGC adapts GOGC to the live heap, now and after each run of the garbage collector. It changes
// nothing if GOGC or GOMEMLIMIT is set.
func tuneGC() {
	if os.Getenv("GOGC") != "" || os.Getenv("GOMEMLIMIT") != "" {
		return
	}
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(live)
	debug.SetGCPercent(percentFor(live[0].Value.Uint64()))
	// The collector's next run frees this unused array, and so calls tuneGC again.
	runtime.AddCleanup(new([64]byte), func(struct{}) { tuneGC() }, struct{}{})
}

// tuneGCForImport treats an import like a node, as it makes garbage as fast. Go's default would cost it a fifth more CPU time.
func tuneGCForImport() {
	tuneGC()
	if limit, err := memlimit.FromCgroup(); err == nil {
		memory(limit).limitHeap()
	}
}

// percentFor returns the GOGC for a live heap of this size. With 192 MiB it is 50.
func percentFor(live uint64) int {
	return max(minPercent, int(100*maxGarbage/max(live, minHeap)))
}

const minCache, maxCache = 8 << 20, 128 << 20

// memory is the memory limit of the process, in bytes, or 0 without one. It comes from the cgroup
// of a container or systemd service. The kernel kills a process that exceeds it.
type memory int64

// applyMemoryLimit makes Go and the gateway use less memory if the process has a limit, and returns
// the limit.
func (c *sharedFlags) applyMemoryLimit(log *slog.Logger) memory {
	limit, err := memlimit.FromCgroup()
	if err != nil {
		log.Debug("no memory limit was found: if there is one, set GOMEMLIMIT to 80 % of it", "error", err)
		return 0
	}
	m := memory(limit)
	if !c.has("gateway-max-buffered") {
		c.MaxBuffered = m.buffered(c.MaxBuffered)
	}
	m.limitHeap()
	return m
}

// limitHeap makes the garbage collector run more often when memory gets short. It changes nothing if
// GOMEMLIMIT is set.
func (m memory) limitHeap() {
	if os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(m.heap())
	}
}

func (m memory) cache() int64 {
	if m == 0 {
		return maxCache
	}
	return min(max(int64(m)/8, minCache), maxCache)
}

// buffered returns the default of --gateway-max-buffered: normal, or less if the limit is low.
func (m memory) buffered(normal int64) int64 { return min(normal, max(int64(m)/4, 1<<20)) }

// heap returns the limit for Go's memory. The rest is for the kernel, and for the cache of the
// store (Pebble), which a build with cgo allocates outside of Go.
func (m memory) heap() int64 { return int64(m)*9/10 - m.cache() }
