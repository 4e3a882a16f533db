package wire

import (
	"context"

	"golang.org/x/sync/semaphore"
)

// parseCost is how many bytes of memory it may take to parse one byte of a body: an object of 1 MB with
// 75,000 fields takes some 25 MB while its fields are sorted.
const parseCost = 32

// mediumBody is the size up to which a body does not wait behind larger ones.
const mediumBody = 128 << 10

// ParseBudget limits the memory for parsing large bodies. With 128 MiB, four bodies of 1 MiB are parsed
// at a time, and one of 4 MiB or more is parsed alone. The others wait in order. That can take seconds, so:
//
//	up to SmallBody    a body never waits
//	up to mediumBody   if the budget is full, a body waits for a reserve of another 8 MiB, among its like
type ParseBudget struct {
	size          int64
	free, reserve *semaphore.Weighted
}

// NewParseBudget returns a budget of size bytes.
func NewParseBudget(size int64) *ParseBudget {
	return &ParseBudget{size, semaphore.NewWeighted(size), semaphore.NewWeighted(2 * parseCost * mediumBody)}
}

// Do calls parse once there is room to parse a body of bodySize bytes. The wait has no timeout, so parse
// must only compute, and must not call Do. Another budget must count whatever the caller holds meanwhile:
// 600 callers that each wait with 1 MB hold 600 MB.
func (b *ParseBudget) Do(bodySize int, parse func()) {
	if bodySize > SmallBody {
		from, cost := b.free, min(parseCost*int64(bodySize), b.size)
		if !from.TryAcquire(cost) { // it also fails while others wait
			if bodySize <= mediumBody {
				from = b.reserve
			}
			_ = from.Acquire(context.Background(), cost) // only a context can make it fail
		}
		defer from.Release(cost)
	}
	parse()
}
