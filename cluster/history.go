package cluster

import (
	"sync"
	"time"

	"github.com/onced/onced/cluster/election"
)

// Leadership says who leads, as far as one node knows without asking another. It is the answer of
// GET /v1/cluster/leader.
type Leadership struct {
	Node   string `json:"node"`   // the one that was asked
	Leader string `json:"leader"` // "" while no living leader is known
	Term   uint64 `json:"term"`
	// Changes are the last changes of leader, the latest first. While there is no leader, the
	// first one is under way.
	Changes []LeaderChange `json:"changes"`
}

// LeaderChange says which node became the leader, when, and what became of the one before.
type LeaderChange struct {
	Leader string `json:"leader"` // "" while the change is under way
	Term   uint64 `json:"term"`
	At     Stamp  `json:"at,omitempty"` // when the leader began to accept commands
	// Previous is the leader before, if any. Lost is when it was found dead, was last heard, or
	// lost its majority. It is 0 if that node transferred leadership.
	Previous string `json:"previous,omitempty"`
	Lost     Stamp  `json:"lost,omitempty"`
}

const maxLeaderChanges = 10

// leaderHistory remembers the last changes of leader, for people. It is in memory only. Each leader
// adds itself, and sends the history to the others with its pings. So all nodes have the same one.
// It is lost only if a node leads that has not heard a leader since its own start:
//
//	21:49:46.000  n1, the leader, is killed; n2 and n3 note the time
//	21:49:46.031  n3 leads, adds "n3, after n1 was lost at 46.000", and sends that to n2
//	21:49:58      n1 starts again with no history, and gets that of n3
type leaderHistory struct {
	cfg Config

	mu      sync.Mutex
	changes []LeaderChange // the latest first
	last    string         // the last leader that this node heard, or was
	lost    time.Time      // when it was lost; zero while it leads
}

func (h *leaderHistory) get() []LeaderChange {
	h.mu.Lock()
	defer h.mu.Unlock()
	return append([]LeaderChange{}, h.changes...)
}

// hear takes the history from a leader. Leaders of earlier releases send none.
func (h *leaderHistory) hear(leader string, changes []LeaderChange) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.last, h.lost = leader, time.Time{}
	if len(changes) > 0 {
		h.changes = changes
	}
}

// withLocked returns the changes, with c before them: the change from the last leader to another.
// now is the time by the node's wall clock.
func (h *leaderHistory) withLocked(c LeaderChange, now time.Time) []LeaderChange {
	c.Previous = h.last
	if !h.lost.IsZero() {
		c.Lost = Stamp(now.Add(-time.Since(h.lost)).UnixMilli())
	}
	return append([]LeaderChange{c}, h.changes[:min(len(h.changes), maxLeaderChanges-1)]...)
}

// noteElected adds this node, which has just begun to accept commands.
func (h *leaderHistory) noteElected(term uint64) {
	now := h.cfg.Clock()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.changes = h.withLocked(LeaderChange{Leader: h.cfg.NodeID, Term: term, At: Stamp(now.UnixMilli())}, now)
	h.last, h.lost = h.cfg.NodeID, time.Time{}
}

// noteLost notes when the last leader was lost: when it was found dead (dead), or else when
// it was last heard. It notes nothing if that node is only transferring leadership.
func (h *leaderHistory) noteLost(v election.View, dead election.Probe) {
	heard, leader := v.Heard, v.Leader
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.last == h.cfg.NodeID && leader != "" && leader != h.last {
		// This node's successor is lost before it has announced itself here.
		h.last, h.lost = leader, time.Time{}
	}
	switch {
	case !h.lost.IsZero():
	case heard.Before(dead.At) && (dead.Term == v.Term || dead.Leader == h.last):
		h.last, h.lost = dead.Leader, dead.At // a leader may die before it has announced itself here
	case h.last == h.cfg.NodeID: // it has just lost its majority
		h.lost = time.Now()
	case time.Since(heard) >= TimeoutsOf(h.cfg.Profile).Heartbeat:
		h.lost = heard
	}
}

// underWay returns the changes while there is no leader. The first one is the election of this term.
func (h *leaderHistory) underWay(term uint64) []LeaderChange {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.withLocked(LeaderChange{Term: term}, h.cfg.Clock())
}
