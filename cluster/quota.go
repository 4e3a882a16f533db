package cluster

import (
	"errors"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/logstore"
	"github.com/onced/onced/cluster/raftfix"
	"github.com/onced/onced/cluster/state"
	"github.com/onced/onced/cluster/status"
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

// minTrim is the size of one file of the log, which is deleted as a whole.
const minTrim = 16 << 20

// trimLog keeps raft's log below a quarter of Config.MaxStore. Raft limits only the number of entries, and
// the log has a second copy of each response: with 300 KB each, the default is 10 GB.
//
// Each time the log has grown by an eighth of MaxStore, trimLog drops the entries from before that growth.
// With a MaxStore of 8 GiB, the log then has 1 to 2 GiB. A follower that is further behind gets a snapshot.
func (q *quota) trimLog() {
	appended := q.logs.Appended()
	if q.trimmedIndex == 0 { // the node has just started
		q.trimmedIndex = q.raft.LastIndex()
	}
	if appended-q.trimmedBytes < max(q.cfg.MaxStore/8, minTrim) {
		return
	}
	last := q.raft.LastIndex()
	keep := min(max(last-min(q.trimmedIndex, last), 1), q.cfg.TrailingLogs) // with 0, even needed entries would go (logstore.Options.NeededFrom)
	q.trimmedIndex, q.trimmedBytes = last, appended
	q.raft.reload(func(c *raft.ReloadableConfig) { c.TrailingLogs = keep })
	defer q.raft.reload(func(c *raft.ReloadableConfig) { c.TrailingLogs = q.cfg.TrailingLogs })
	_ = raftfix.Await(q.context, q.raft.Snapshot(), nil) // raft deletes entries after a snapshot, and logs a failure
}

// Headroom is how far a store may still grow by the copies that deletes make (fsm/delete.go). With a
// MaxStore of 10 GiB, new keys stop at 10 GiB, and copies at 11 GiB, or when the disk is nearly full.
//
// Every node stores each copy, and nodes compact at different times, so the node with the least headroom
// counts. Its figures are up to a second old, and a second of deletes can copy hundreds of MiB. So the
// nodes together spend at most half of that headroom per second. With three nodes:
//
//	headroom   each node copies
//	6 GiB      1 GiB a second
//	60 MiB     10 MiB a second, and further deletes wait
//	none       nothing, and deletes are refused

// The errors of ReserveCopy.
var (
	ErrOverLimit  = errors.New("its store is a tenth or more over --max-store")
	ErrDiskLow    = errors.New("its disk is nearly full")
	ErrCopiesWait = errors.New("a node has little free space, so deletes are slowed down, and too many are waiting")
)

const (
	// diskReserve is the free space for what a store still has in memory, up to 128 MiB, and for the
	// compaction of one generation, 256 MiB. A smaller store needs its own size.
	diskReserve = 384 << 20
	// turnTimeout limits the wait behind other deletes. A library gives up after 5 s, and sends the
	// delete again, so a longer queue would fill with abandoned requests.
	turnTimeout = 3 * time.Second
	// minAllowance is what a node may copy while there is any headroom. It does not lapse after a second,
	// so deletes of small resources seldom wait for a peer.
	minAllowance = 4 << 20
)

// allowance is what this node may copy until it asks its peers again.
type allowance struct {
	turn     chan struct{} // depth 1: its holder may use the fields below
	bytes    int64
	until    time.Time
	shortage error // of a node that had no headroom
}

// Full reports whether this node's store has reached --max-store.
func (n *Node) Full() bool { return n.quota.full.Load() }

// ReserveCopy returns nil once all reachable nodes have headroom for a copy of size bytes.
func (n *Node) ReserveCopy(size int64) error {
	a := &n.allowance
	select {
	case a.turn <- struct{}{}:
	case <-time.After(turnTimeout):
		return ErrCopiesWait
	}
	defer func() { <-a.turn }()
	if _, err := headroomOf(n.cfg.NodeID, n.condition()); err != nil {
		return err
	}
	if time.Now().After(a.until) {
		a.bytes, a.shortage = min(a.bytes, minAllowance), nil
	}
	if a.bytes <= 0 && a.shortage == nil {
		sleep(n.context, time.Until(a.until))
		a.bytes, a.shortage = n.shareOfHeadroom()
		a.until = time.Now().Add(time.Second)
	}
	a.bytes -= size
	return a.shortage
}

// shareOfHeadroom asks the peers, and returns what this node may copy in the next second.
func (n *Node) shareOfHeadroom() (int64, error) {
	least, nodes := int64(math.MaxInt64), n.state.Meta().Nodes
	for _, node := range nodes {
		condition := n.condition()
		if node.Id != n.cfg.NodeID {
			response, _ := n.pinger.ping(n.context, node.Id, ping{}) // a silent peer has no figures, and limits nothing
			condition = response.Condition
		}
		headroom, err := headroomOf(node.Id, condition)
		if err != nil {
			return 0, err
		}
		least = min(least, headroom)
	}
	return max(least/2/int64(max(len(nodes), 1)), minAllowance), nil
}

func headroomOf(node string, c status.Condition) (int64, error) {
	headroom, shortage := int64(math.MaxInt64), ErrOverLimit
	if c.StoreLimit > 0 {
		headroom = c.StoreLimit + c.StoreLimit/10 - c.StoreBytes
	}
	if reserve := min(diskReserve, c.StoreBytes); c.DiskFree != nil && *c.DiskFree-reserve < max(headroom, 1) {
		headroom, shortage = *c.DiskFree-reserve, ErrDiskLow
	}
	if headroom <= 0 {
		return 0, fmt.Errorf("node %s has no space left: %w", node, shortage)
	}
	return headroom, nil
}
