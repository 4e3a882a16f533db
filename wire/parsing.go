package wire

import (
	"context"

	"golang.org/x/sync/semaphore"
)

// parseCost is how many bytes of memory it may take to parse one byte of a body: an object of 1 MB with
// 75,000 fields takes some 25 MB while its fields are sorted.
const parseCost = 32

// ParseBudget limits the memory for parsing large bodies. With 128 MiB, four bodies of 1 MiB are parsed
// at a time, and one of 4 MiB or more is parsed alone. The others wait in order. That can take seconds,
// so a body of up to SmallBody bytes never waits.
type ParseBudget struct {
	size int64
	free *semaphore.Weighted
}

// NewParseBudget returns a budget of size bytes.
func NewParseBudget(size int64) *ParseBudget {
	return &ParseBudget{size, semaphore.NewWeighted(size)}
}

// Do calls parse once there is room to parse a body of bodySize bytes. The wait has no timeout, so parse
// must only compute, and must not call Do.
func (b *ParseBudget) Do(bodySize int, parse func()) {
	if bodySize > SmallBody {
		cost := min(parseCost*int64(bodySize), b.size)
		_ = b.free.Acquire(context.Background(), cost) // only a context can make it fail
		defer b.free.Release(cost)
	}
	parse()
}
