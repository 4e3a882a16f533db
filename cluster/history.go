package cluster

import (
	"sync"
	"time"

	"github.com/onced/onced/cluster/election"
	"github.com/onced/onced/cluster/status"
)

const maxLeaderChanges = 10

// leaderHistory remembers the last changes of leader, for operators. It is in memory only. Each
// leader adds itself, and sends the history to the others with its pings. So all nodes have the
// same one. It is lost only if a node is elected that has heard no leader since its own start.
//
//	21:49:46.000  n1, the leader, is killed; n2 and n3 note the time
//	21:49:46.031  n3 leads, adds "n3, after n1 was lost at 46.000", and sends that to n2
//	21:49:58      n1 starts again with no history, and gets that of n3
type leaderHistory struct {
	cfg Config

	mu         sync.Mutex
	changes    []status.LeaderChange // the latest first
	lastLeader string                // the last leader that this node heard, or was
	lostAt     time.Time             // when lastLeader was lost; zero while it still leads
}

func (h *leaderHistory) get() []status.LeaderChange {
	h.mu.Lock()
	defer h.mu.Unlock()
	return append([]status.LeaderChange{}, h.changes...)
}

// setFromLeader takes the history from a leader.
func (h *leaderHistory) setFromLeader(leader string, changes []status.LeaderChange) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lastLeader, h.lostAt = leader, time.Time{}
	if len(changes) > 0 {
		h.changes = changes
	}
}

// withChangeLocked returns a copy of the history with c as its latest change. It fills in
// c.Previous and c.Lost. now is the time by the node's wall clock.
func (h *leaderHistory) withChangeLocked(c status.LeaderChange, now time.Time) []status.LeaderChange {
	c.Previous = h.lastLeader
	if !h.lostAt.IsZero() {
		c.Lost = status.Stamp(now.Add(-time.Since(h.lostAt)).UnixMilli()) // lostAt is by time.Now, not cfg.Clock
	}
	return append([]status.LeaderChange{c}, h.changes[:min(len(h.changes), maxLeaderChanges-1)]...)
}

// noteElected adds this node, which has just begun to accept commands.
func (h *leaderHistory) noteElected(term uint64) {
	now := h.cfg.Clock()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.changes = h.withChangeLocked(status.LeaderChange{Leader: h.cfg.NodeID, Term: term, At: status.Stamp(now.UnixMilli())}, now)
	h.lastLeader, h.lostAt = h.cfg.NodeID, time.Time{}
}

// noteLost sets lostAt, once for each lost leader. failover.step calls it while no living leader is known.
// v.Leader is the leader that raft still knows, if any, and v.Heard when a leader was last heard.
// dead says which leader this node last found dead, and when. It may be left from an earlier failure.
// A leader that transfers leadership is not lost: no case of the switch applies, and lostAt stays zero.
func (h *leaderHistory) noteLost(v election.View, dead election.Probe) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.lastLeader == h.cfg.NodeID && v.Leader != "" && v.Leader != h.lastLeader {
		// v.Leader took over from this node, but was lost before a ping of it could update lastLeader.
		h.lastLeader, h.lostAt = v.Leader, time.Time{}
	}
	// dead counts only if no leader was heard since, and if it is about this term or about lastLeader.
	foundDead := v.Heard.Before(dead.At) && (dead.Term == v.Term || dead.Leader == h.lastLeader)
	switch {
	case !h.lostAt.IsZero(): // already noted
	case foundDead:
		h.lastLeader, h.lostAt = dead.Leader, dead.At // they differ if it died before its first ping
	case h.lastLeader == h.cfg.NodeID: // this node led, and has just lost its majority
		h.lostAt = time.Now()
	case time.Since(v.Heard) >= TimeoutsOf(h.cfg.Profile).Heartbeat: // the leader has fallen silent
		h.lostAt = v.Heard
	}
}

// underWay returns the changes while there is no leader. The first one is the election of this term.
func (h *leaderHistory) underWay(term uint64) []status.LeaderChange {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.withChangeLocked(status.LeaderChange{Term: term}, h.cfg.Clock())
}
