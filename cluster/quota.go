package cluster

import (
	"sync/atomic"

	"github.com/onced/onced/cluster/state"
)

// quota measures how much room the store has. While it is full, Node.checkRoom refuses new keys.
type quota struct {
	*process
	state *state.State

	// Only measure changes these.
	diskFree   atomic.Pointer[int64] // bytes; nil: unknown
	storeBytes atomic.Int64
	full       atomic.Bool // the store has reached Config.MaxStore
}

// measure notes the free space, the size of the store, and whether it has reached its limit. It runs
// every second. Requests use the last result, because measuring may take long if the disk hangs.
func (q *quota) measure() {
	q.diskFree.Store(q.cfg.Platform.DiskFree())
	size := q.state.Size()
	q.storeBytes.Store(size)
	full := q.cfg.MaxStore > 0 && size >= q.cfg.MaxStore
	switch wasFull := q.full.Swap(full); {
	case full && !wasFull:
		q.log.Warn("the store has reached its maximum size: new keys are refused, and known ones still work", "bytes", q.cfg.MaxStore)
	case wasFull && !full:
		q.log.Info("the store has room for new keys again")
	}
}
