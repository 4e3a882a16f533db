package cluster

import (
	"slices"
	"sync"
	"time"

	"github.com/onced/onced/cluster/election"
	"github.com/onced/onced/cluster/status"
)

const maxLeaderChanges = 10

// leaderHistory remembers the last changes of leader, for operators. It is in memory only. Each
// leader adds itself, and sends the history to the others with its pings. So all nodes have the
// same one. A leader that has heard no leader since its own start gets the earlier changes from a follower.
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
	// announcedAt is when this node last sent or received a leader's announcement.
	// silence is the last long gap between two announcements since the latest change.
	announcedAt time.Time
	silence     struct{ from, to time.Time }
}

// longSilence is more than a slow ping explains: the leader or this node was paused or partitioned.
func (h *leaderHistory) longSilence() time.Duration {
	return pingTimeout + TimeoutsOf(h.cfg.Profile).Heartbeat
}

func (h *leaderHistory) noteAnnouncementLocked() {
	now := time.Now()
	if now.Sub(h.announcedAt) >= h.longSilence() {
		h.silence.from, h.silence.to = h.announcedAt, now
	}
	h.announcedAt = now
}

// announce returns the changes for this leader's pings.
func (h *leaderHistory) announce() []status.LeaderChange {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.lastLeader == h.cfg.NodeID && h.lostAt.IsZero() { // otherwise noteElected is yet to come
		h.noteAnnouncementLocked()
	}
	return slices.Clone(h.changes)
}

func (h *leaderHistory) get() []status.LeaderChange {
	h.mu.Lock()
	defer h.mu.Unlock()
	return append([]status.LeaderChange{}, h.changes...)
}

// setFromLeader takes the history from a leader. If this node knows what came before, it returns the whole history.
func (h *leaderHistory) setFromLeader(leader string, changes []status.LeaderChange) (whole []status.LeaderChange) {
	if len(changes) == 0 { // the leader has yet to add itself
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	known := h.changes
	if oldest := changes[len(changes)-1]; len(known) > 0 && known[0].Term < oldest.Term {
		known = h.withChangeLocked(oldest, h.cfg.Clock())
	}
	if whole = withEarlier(changes, known); whole != nil {
		changes = whole
	}
	h.noteAnnouncementLocked()
	if len(h.changes) == 0 || h.changes[0].Term != changes[0].Term {
		h.silence.from = time.Time{} // that change explains it
	}
	h.changes, h.lastLeader, h.lostAt = changes, leader, time.Time{}
	return whole
}

// addEarlier takes what a follower's setFromLeader has returned.
func (h *leaderHistory) addEarlier(known []status.LeaderChange) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if whole := withEarlier(h.changes, known); whole != nil {
		h.changes = whole
	}
}

// withEarlier continues changes from known, if their oldest has no previous leader and known has one for it. Otherwise it returns nil.
func withEarlier(changes, known []status.LeaderChange) []status.LeaderChange {
	oldest := len(changes) - 1
	if oldest < 0 || changes[oldest].Previous != "" {
		return nil
	}
	i := slices.IndexFunc(known, func(c status.LeaderChange) bool { return c.Term == changes[oldest].Term && c.Previous != "" })
	if i < 0 {
		return nil
	}
	whole := slices.Concat(changes[:oldest], known[i:])
	return whole[:min(len(whole), maxLeaderChanges)]
}

// outageStartLocked returns lostAt, or the start of a long silence that came just before it. A paused node
// notices the loss only when it resumes, and the old leader may even announce itself once more:
//
//	0.00 s  n1, the leader, and n2 are paused
//	6.00 s  both resume, and n2 receives a ping of n1
//	6.01 s  n1 steps down, and n2 is elected. The outage began at 0.00 s
func (h *leaderHistory) outageStartLocked() time.Time {
	switch {
	case !h.announcedAt.IsZero() && h.lostAt.Sub(h.announcedAt) >= h.longSilence():
		return h.announcedAt
	case !h.silence.from.IsZero() && h.lostAt.Sub(h.silence.to) < h.longSilence():
		return h.silence.from
	}
	return h.lostAt
}

// withChangeLocked returns a copy of the history with c as its latest change. It fills in
// c.Previous and c.Lost. now is the time by the node's wall clock.
func (h *leaderHistory) withChangeLocked(c status.LeaderChange, now time.Time) []status.LeaderChange {
	c.Previous = h.lastLeader
	if c.Lost = 0; !h.lostAt.IsZero() {
		c.Lost = status.Stamp(now.Add(-time.Since(h.outageStartLocked())).UnixMilli()) // that is by time.Now, not cfg.Clock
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
	h.announcedAt, h.silence.from = time.Now(), time.Time{}
}

// noteLost sets lostAt, once for each lost leader. elections.step calls it while no living leader is known.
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
	case h.lastLeader == h.cfg.NodeID: // this node led, and has just lost its quorum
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
