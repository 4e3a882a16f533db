package cluster

import (
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/onced/onced/cluster/status"
)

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
	ErrCopiesWait = errors.New("a node has little room, so deletes are slowed down, and too many are waiting")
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
			answer, _ := n.pinger.ping(n.context, node.Id, ping{}) // a silent peer has no figures, and limits nothing
			condition = answer.Condition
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
		return 0, fmt.Errorf("node %s has no room: %w", node, shortage)
	}
	return headroom, nil
}
