package cluster

import (
	"bytes"
	"context"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/fsm"
)

// admission identifies the log entry that has put this node, with this data directory, into the node table.
//
// A new node may get the log from its first entry, and so passes through the cluster's whole past:
//
//	entry 1     n1 founds the cluster, as its only voter
//	entry 40    a token is created
//	entry 90    the token is revoked
//	entry 200   n2 is added. n1 loses its disk, and is removed
//	entry 300   a new n1 is admitted
//
// The leader's first message ends with entry 64. Raft's configuration then says that n1 is the only voter. If the
// new n1 missed the leader, it would elect itself, and store known keys again. It would also accept the token.
// So a node stands in no election until its log has entry 300 (consensus.joining), and trusts no state before
// that entry (local.predatesNode).
type admission struct {
	id          string
	incarnation []byte
}

// isIn reports whether the state with this Meta has the admission.
func (a admission) isIn(meta *fsm.Meta) bool {
	return bytes.Equal(meta.Node(a.id).GetIncarnation(), a.incarnation)
}

// whileJoining is added to raft's timeouts while the node is joining. A lone voter asks nobody for a vote, so
// the transport cannot hold it back.
const whileJoining = 10000 * time.Hour

// beginJoining keeps raft, which is about to start with config, from standing for election, if this node lacks
// its admission. The roster's index is committed, and is that of the admission or later.
//
// The index alone does not decide, because the roster of an admitted node can be ahead of its log: the files of a
// running node may have been copied one by one. If that is the only node, nobody would send it more entries.
func (n *Node) beginJoining(config *raft.Config) {
	last, _ := n.storage.logs.LastIndex()
	if index := n.peers.RosterIndex(); n.peers.Joined() && last < index && !n.hasAdmission(last) {
		n.log.Info("this node stands in no election until the leader has sent it the log up to its admission", "has", last, "needs", index)
		n.raft.admittedBy = index
		config.HeartbeatTimeout += whileJoining
		config.ElectionTimeout += whileJoining
	}
}

// hasAdmission reports whether this node's state has its admission, or its log up to the entry last. The admission is
// committed then, because a leader sends the node no entries before that.
func (n *Node) hasAdmission(last uint64) bool {
	return n.local.admission.isIn(n.foresee(last, n.local.admission.isIn))
}

// foresee returns the nodes and the feature level that the state will have after the entry last (fsm.Foresee).
// It stops early once found is true.
func (n *Node) foresee(last uint64, found func(*fsm.Meta) bool) *fsm.Meta {
	meta := n.state.Meta()
	for index := meta.AppliedIndex + 1; index <= last && !found(meta); index++ {
		var entry raft.Log
		if n.storage.logs.GetLog(index, &entry) == nil && entry.Type == raft.LogCommand {
			if next, err := fsm.Foresee(meta, entry.Term, entry.Data); err == nil {
				meta = next
			}
		}
	}
	return meta
}

// joining reports whether this node's log may still end before its admission.
func (c *consensus) joining() bool { return c.admittedBy > 0 && c.LastIndex() < c.admittedBy }

// endJoining gives raft its usual timeouts, once the node is no longer joining.
func (c *consensus) endJoining(ctx context.Context) {
	if c.admittedBy == 0 {
		return
	}
	for range every(ctx, 10*time.Millisecond) {
		if !c.joining() {
			c.reload(func(config *raft.ReloadableConfig) {
				config.HeartbeatTimeout -= whileJoining
				config.ElectionTimeout -= whileJoining
			})
			return
		}
	}
}
