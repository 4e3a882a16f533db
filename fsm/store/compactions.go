//go:build !wasip1

package store

import (
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// compactions wraps Pebble's scheduler, and refuses all compactions until the store is open.
// Pebble's Open waits for those that it has started (cockroachdb/pebble#5420). Ours are slow, because
// they pause to leave the processor to requests (PebbleOptions.Pace). Without this type, a node that
// was killed under load takes 25 s to start instead of 1 s.
//
// After a compaction has met damage, it also refuses them until the next flush. Pebble would repeat
// that compaction at once, and for ever.
type compactions struct {
	*pebble.ConcurrencyLimitScheduler
	open, failed atomic.Bool
}

// Register is how Pebble introduces itself to its scheduler.
func (c *compactions) Register(goroutines int, db pebble.DBForCompaction) {
	c.ConcurrencyLimitScheduler.Register(goroutines, limitedDB{db, c})
}

type limitedDB struct {
	pebble.DBForCompaction
	c *compactions
}

// GetAllowedWithoutPermission tells the scheduler how many compactions may run.
func (db limitedDB) GetAllowedWithoutPermission() int {
	if !db.c.open.Load() || db.c.failed.Load() {
		return 0
	}
	return db.DBForCompaction.GetAllowedWithoutPermission()
}

// newCompactions uses the only variant of Pebble's scheduler that another package can create.
// Unlike the usual one, it does not look for waiting compactions every 100 ms: startWaiting does
// that after each flush.
func newCompactions() *compactions {
	return &compactions{ConcurrencyLimitScheduler: pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()}
}

// start is called once the store is open.
func (c *compactions) start() {
	c.open.Store(true)
	c.startWaiting()
}

// startWaiting starts compactions that were refused, as far as the limits allow them now. Pebble's
// scheduler does that whenever a compaction ends, so startWaiting pretends to be one that ends at
// once.
func (c *compactions) startWaiting() {
	if ok, place := c.TrySchedule(); ok {
		place.Done()
	}
}

// UpdateGetAllowedWithoutPermission is how Pebble tells its scheduler that a flush has ended. Pebble then
// holds locks that startWaiting needs, so that runs in a goroutine.
func (c *compactions) UpdateGetAllowedWithoutPermission() {
	c.failed.Store(false)
	go c.startWaiting()
}

// narrowFS keeps Pebble from rewriting large files that overlap no others, such as those of new resources.
//
// Pebble widens a compaction to the neighbouring files, but moves a file that it compacts alone. The widening
// merges small files, and for large ones only costs a rewrite. It has no option, but stops at a quarter of the free disk space.
// So narrowFS reports less. With our options, Pebble uses this figure only to limit the size of compactions.
type narrowFS struct{ vfs.FS }

// maxWidenedBytes is the size up to which Pebble widens a compaction.
const maxWidenedBytes = 8 << 20

func (narrowFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: 4 * maxWidenedBytes, TotalBytes: 4 * maxWidenedBytes}, nil
}

func (fs narrowFS) Unwrap() vfs.FS { return fs.FS }
