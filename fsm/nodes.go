package fsm

import (
	"bytes"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/onced/onced/internal/limits"
)

// The state has a table of the cluster's nodes (Meta.Nodes). BIND fills it, and ADMIT and DISMISS
// change it. A backup is restored as a new cluster: Reseat empties the table, and the next BIND
// raises the fence and the ids (skipFences, skipIDs).

// bind names the cluster and its first nodes. That happens once: a copy of the command changes
// nothing, and any other is refused.
func (t *transaction) bind(c *Command) *Outcome {
	if !t.meta.Bound() {
		t.meta.ClusterId, t.meta.Nodes = c.ClusterId, c.Nodes
		t.skipIDs()
		t.skipFences()
		return done()
	}
	if bytes.Equal(t.meta.ClusterId, c.ClusterId) && SameNodes(t.meta.Nodes, c.Nodes) {
		return done()
	}
	return refused("the cluster is bound already")
}

// admit adds a node, or gives a known one a new address. A node is known by its id and its
// incarnation, random bytes that are made with its data directory. So a node that has lost its
// directory counts as another one. It cannot take the place of the old one, whose votes and log
// entries it does not know.
func (t *transaction) admit(c *Command) *Outcome {
	node := c.Nodes[0]
	i := t.meta.nodeIndex(node.Id)
	switch {
	case i < 0:
		t.meta.Nodes = append(t.meta.Nodes, node)
	case bytes.Equal(t.meta.Nodes[i].Incarnation, node.Incarnation):
		t.meta.Nodes[i] = node
	default:
		return refused("another node has this id")
	}
	return done()
}

// dismiss removes a node. If the command names an incarnation, it removes only that one: a copy of
// the command must not remove a later node with the same id.
func (t *transaction) dismiss(c *Command) *Outcome {
	node := c.Nodes[0]
	i := t.meta.nodeIndex(node.Id)
	if i < 0 || len(node.Incarnation) > 0 && !bytes.Equal(t.meta.Nodes[i].Incarnation, node.Incarnation) {
		return done()
	}
	if len(t.meta.Nodes) == 1 {
		return refused("it is the last node")
	}
	t.meta.Nodes = slices.Delete(t.meta.Nodes, i, i+1)
	return done()
}

// Foresee returns meta with the time, nodes and feature level that it will have once an entry with this term
// and data is applied. For example, the leader dies right after n4 was added. The others have the
// entries in their logs, but apply them only once there is a leader, and may need the vote of n4
// for that. So they learn its address with Foresee.
//
// Foresee has no store. So it does not notice that a command is a copy of an earlier one, which
// Apply would skip (applyOnce).
func Foresee(meta *Meta, term uint64, data []byte) (*Meta, error) {
	time, commands, err := decodeEntry(data)
	if err != nil {
		return nil, err
	}
	next := &Meta{
		ClusterId: meta.ClusterId, Nodes: slices.Clone(meta.Nodes),
		Time: min(max(meta.Time, time), maxTime), AppliedIndex: meta.AppliedIndex,
	}
	t := &transaction{meta: next, term: term}
	level := meta.FeatureLevel // next gets it last: with a level, checkAndRun would look for copies in the store
	for _, b := range commands {
		c, err := CheckCommand(b)
		if err != nil {
			return nil, err
		}
		switch c.Kind {
		case Kind_FEATURE_LEVEL:
			level = max(level, c.Level)
		case Kind_BIND, Kind_ADMIT, Kind_DISMISS:
			if _, err := t.checkAndRun(c); err != nil {
				return nil, err
			}
		}
	}
	next.FeatureLevel = level
	return next, nil
}

// Bound reports whether BIND was applied. No command of a client is accepted before.
func (x *Meta) Bound() bool { return len(x.ClusterId) > 0 }

// Node returns the node with that id, or nil.
func (x *Meta) Node(id string) *Node {
	if i := x.nodeIndex(id); i >= 0 {
		return x.Nodes[i]
	}
	return nil
}

// OtherNodes returns all nodes except the one with that id.
func (x *Meta) OtherNodes(id string) []*Node {
	return slices.DeleteFunc(slices.Clone(x.Nodes), func(n *Node) bool { return n.Id == id })
}

func (x *Meta) nodeIndex(id string) int {
	return slices.IndexFunc(x.Nodes, func(n *Node) bool { return n.Id == id })
}

// SameNodes compares two tables of nodes. It does not matter who votes.
func SameNodes(a, b []*Node) bool {
	return slices.EqualFunc(a, b, func(a, b *Node) bool {
		return a.Id == b.Id && a.RaftAddr == b.RaftAddr && bytes.Equal(a.Incarnation, b.Incarnation)
	})
}

// fenceSkip is what skipFences adds if the clock is wrong. It covers the grants since the backup: at a
// million a second, those of 12 days. Thousands of such skips fit below limits.MaxFence.
const fenceSkip = 1 << 40

// skipFences raises the fence of a restored cluster. Since the backup was taken, the original cluster
// has granted more fences, and so may other clusters restored from that backup. New fences must be
// higher than all of those, or a service would take an old attempt for the newer one.
//
// The new fence is the Unix time in seconds times 2^20: 1,887,436,800,000,000 at 1,800,000,000 s.
// It grows by a million each second, faster than any cluster grants. So it is above the fences of clusters
// restored in an earlier second. Until 2242 it stays below 2^53, so JavaScript reads it exactly. If a
// wrong clock gives a number that is not above the old fence, the old fence grows by fenceSkip instead.
func (t *transaction) skipFences() {
	if t.meta.Fence == 0 { // a new cluster
		return
	}
	if now := uint64(t.meta.Time/1000) << 20; now > t.meta.Fence {
		t.meta.Fence = now
	} else {
		t.meta.Fence += fenceSkip
	}
}

// RestoredAt returns when the cluster was last restored from a backup, in ms of cluster time, or 0.
// The time is not stored, but derived from the fence (see skipFences). So the result is never too
// early, and moves a second later with each million grants.
func (x *Meta) RestoredAt() int64 {
	if x.Fence < fenceSkip { // grants alone do not get this far, so there was no restore
		return 0
	}
	return int64(x.Fence>>20+1) * 1000 // the end of the second that skipFences used
}

// Reseat turns a restored backup into the state of a new cluster before its first entry. It forgets
// the log, the nodes and the cluster that the state comes from, and keeps everything else. Do not
// call Apply at the same time.
func (m *Machine) Reseat() error {
	t := &transaction{batch: m.store.Batch(), meta: proto.CloneOf(m.meta.Load()), scratch: &m.scratch}
	defer t.batch.Discard()
	if t.meta.Fence > limits.MaxFence-2*fenceSkip {
		return fmt.Errorf("reseat machine: its fence %d is too close to the highest possible one", t.meta.Fence)
	}
	t.meta.AppliedIndex, t.meta.AppliedTerm = 0, 0
	t.meta.Configuration, t.meta.ConfigurationIndex = nil, 0
	t.meta.ClusterId, t.meta.Nodes = nil, nil
	t.meta.Fence = max(t.meta.Fence, 1) // tells skipFences that there was a cluster before
	if err := t.commit(); err != nil {
		return fmt.Errorf("reseat machine: %w", err)
	}
	m.meta.Store(t.meta)
	return nil
}
