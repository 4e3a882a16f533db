package jsonbody

import (
	"context"

	"golang.org/x/sync/semaphore"

	"github.com/onced/onced/internal/yield"
)

// SmallBody is the size up to which a body needs no memory budget. The limit on requests in flight bounds
// such bodies: 4,096 of them are 64 MiB.
const SmallBody = 16 << 10

// parseCost is how many bytes of memory it may take to parse one byte of a body: an object of 1 MB with
// 75,000 fields takes some 25 MB while its fields are sorted.
const parseCost = 32

// mediumBody is the size up to which a body does not wait behind larger ones.
const mediumBody = 128 << 10

// ParseBudget limits the memory for parsing bodies. A body waits in one queue, which its size chooses.
// Each queue is first come, first served. With a budget of 64 MiB:
//
//	body               queue    its memory   parsed at a time
//	up to SmallBody    none                  all
//	up to mediumBody   medium   16 MiB       four of 128 KiB
//	larger             large    64 MiB       two of 1 MiB, or one of any size
type ParseBudget struct {
	medium, large parseQueue
}

type parseQueue struct {
	size int64
	free *semaphore.Weighted
}

func newParseQueue(size int64) parseQueue { return parseQueue{size, semaphore.NewWeighted(size)} }

// NewParseBudget returns a budget with size bytes for large bodies. Medium bodies get another quarter
// of that, and at least enough for two of them.
func NewParseBudget(size int64) *ParseBudget {
	return &ParseBudget{medium: newParseQueue(max(size/4, 2*parseCost*mediumBody)), large: newParseQueue(size)}
}

// Do calls parse once there is memory to parse a body of bodySize bytes. The wait has no timeout, so parse
// must not wait for other requests or nodes, nor call Do. Another budget must count whatever the caller holds meanwhile:
// 600 callers that each wait with 1 MB hold 600 MB.
func (b *ParseBudget) Do(bodySize int, parse func()) {
	defer yield.After(bodySize) // last, when the memory is free again
	if bodySize > SmallBody {
		queue := b.large
		if bodySize <= mediumBody {
			queue = b.medium
		}
		cost := min(parseCost*int64(bodySize), queue.size)
		_ = queue.free.Acquire(context.Background(), cost) // only a context can make it fail
		defer queue.free.Release(cost)
	}
	parse()
}
