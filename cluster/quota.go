package cluster

import (
	"cmp"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/logstore"
	"github.com/onced/onced/cluster/raftfix"
	"github.com/onced/onced/cluster/state"
)

// quota measures how full the store is. While it is full, Node.checkQuota refuses new keys.
type quota struct {
	*process
	raft  *consensus
	state *state.State
	logs  *logstore.Store

	// Only measure changes these.
	diskFree   atomic.Pointer[int64] // bytes; nil: unknown
	storeBytes atomic.Int64
	full       atomic.Bool // the store has reached Config.MaxStore

	thoroughAt time.Time // when reclaim last took all files with deleted keys. Only reclaim uses it

	// The end of the log when trimLog last trimmed it. Only trimLog uses these.
	trimmedIndex uint64
	trimmedBytes int64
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
		q.log.Info("the store has space for new keys again")
	}
}

// reclaim frees the space of expired keys while the store is full, down to 90% of its limit. It runs every
// second, and takes the files in which an eighth of the keys has expired. Every ten minutes it takes all files
// with expired keys, because a few large responses may be most of the bytes.
func (q *quota) reclaim() {
	if !q.full.Load() {
		q.thoroughAt = time.Now()
		return
	}
	minShare := 1.0 / 8
	if time.Since(q.thoroughAt) >= 10*time.Minute {
		minShare = 0
		defer func() { q.thoroughAt = time.Now() }()
	}
	if err := q.state.Reclaim(q.context, q.cfg.MaxStore/10*9, minShare); err != nil && q.context.Err() == nil {
		q.log.Warn("the space of expired keys could not be freed", "error", err)
	}
}

func (q *quota) dropSwept() {
	if err := q.state.DropSwept(q.context); err != nil && q.context.Err() == nil {
		q.log.Warn("the space of expired keys could not be freed", "error", err)
	}
}

// minTrim is the size of one file of the log, which is deleted as a whole.
const minTrim = 16 << 20

// defaultTrim takes the place of an eighth of Config.MaxStore if that is not set.
const defaultTrim = 2 << 30

// trimLog keeps raft's log below a quarter of Config.MaxStore, or below 4 GiB. Raft limits only the number of entries, and
// the log has a second copy of each response: with batches of 300 KB, its default is 20 GB.
//
// Each time the log has grown by an eighth of MaxStore, trimLog drops the entries from before that growth.
// With a MaxStore of 8 GiB, the log then has 1 to 2 GiB. A follower that is further behind gets a snapshot.
func (q *quota) trimLog() {
	appended := q.logs.Appended()
	if q.trimmedIndex == 0 { // the node has just started
		q.trimmedIndex = q.raft.LastIndex()
	}
	if appended-q.trimmedBytes < max(cmp.Or(q.cfg.MaxStore/8, defaultTrim), minTrim) {
		return
	}
	last := q.raft.LastIndex()
	keep := min(max(last-min(q.trimmedIndex, last), 1), q.cfg.TrailingLogs) // with 0, even needed entries would go (logstore.Options.NeededFrom)
	q.trimmedIndex, q.trimmedBytes = last, appended
	q.raft.reload(func(c *raft.ReloadableConfig) { c.TrailingLogs = keep })
	defer q.raft.reload(func(c *raft.ReloadableConfig) { c.TrailingLogs = q.cfg.TrailingLogs })
	_ = raftfix.Await(q.context, q.raft.Snapshot(), nil) // raft deletes entries after a snapshot, and logs a failure
}

// Full reports whether this node's store has reached --max-store.
func (n *Node) Full() bool { return n.quota.full.Load() }

// diskReserve is the free space for what a store still has in memory, up to 128 MiB, and for the
// compaction of one generation, 256 MiB. A smaller store needs its own size.
const diskReserve = 384 << 20

// HasRoomForCopy reports whether a delete below fsm.FollowLevel may copy its resource (fsm/release019.go). The
// store must be less than a tenth over --max-store, and its disk not nearly full.
func (n *Node) HasRoomForCopy() bool {
	size, free := n.quota.storeBytes.Load(), n.quota.diskFree.Load()
	return (n.cfg.MaxStore == 0 || size < n.cfg.MaxStore+n.cfg.MaxStore/10) && (free == nil || *free > min(diskReserve, size))
}
