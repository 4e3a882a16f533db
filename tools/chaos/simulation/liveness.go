// This file checks that the running nodes serve again once the faults end, without a restart. The end of a run
// shows that only for a cluster whose nodes all run, and whose changes are complete.

package simulation

import (
	"net/http"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// recoveryLimit is how long the nodes may take to serve again. A leader may first wait 30 s for a silent voter's clock.
const recoveryLimit = 45 * time.Second

// pauseFaults keeps the lanes of links and nodes from beginning faults, until resume is called.
func (w *world) pauseFaults() (resume func()) {
	w.trace.add("the faults pause")
	w.pauses.Add(1)
	return func() { w.pauses.Add(-1) }
}

// awaitWithoutFaults is await, while the faults pause. It starts nodes that have exited because their disk
// failed, but leaves running nodes alone, and hosts that are kept down.
func (l *lane) awaitWithoutFaults(failure string, limit time.Duration, cond func() bool) {
	l.await(failure, limit, func() bool {
		if l.violated() || cond() {
			return true
		}
		for _, h := range l.members() {
			l.restart(h)
		}
		return false
	})
}

// checkLiveness pauses the faults. If a quorum runs, each running node of the cluster must serve.
func (l *lane) checkLiveness() {
	defer l.pauseFaults()()
	waiting := l.members()
	l.awaitWithoutFaults("a quorum runs, and a running node does not serve", recoveryLimit, func() bool {
		members := l.members()
		if !l.isQuorum(members) {
			return true
		}
		waiting = slices.DeleteFunc(waiting, func(h *host) bool {
			_, inRaft := serverOf(l.committed(), h.id)
			return !inRaft || !slices.Contains(members, h) || h.isKeptDown() || l.isDamaged(h) || l.serves(h)
		})
		if len(waiting) == 0 {
			l.reach("served-with-a-node-down")
		}
		return len(waiting) == 0
	})
}

// serves reports whether the node of h is ready, and completes a linearizable read, which needs a commit.
func (w *world) serves(h *host) bool {
	if p := h.up(); p == nil || p.node.Ready() != nil {
		return false
	}
	a := w.send(h, request{method: http.MethodGet, path: keyPath("none", "")})
	return a != nil && a.problem == "key-unknown"
}

// isQuorum reports whether those of hosts that are not kept down are a majority of the committed configuration,
// and of each later one in their logs. Raft promises no leader without the latter, because a node uses its
// latest configuration, committed or not:
//
//	committed: n1 n2 n3   n1 leads, sends n2 the removal of n3, and crashes
//	n2 needs the vote of n1, and refuses its own to n3, whose log is shorter
//
// A configuration in which its holder has no vote does not count. That node cannot lead, so it must not keep the others from it.
func (w *world) isQuorum(hosts []*host) bool {
	meta := w.committed()
	configurations := [][]byte{meta.Configuration}
	var ids []string
	for _, h := range hosts {
		if !h.isKeptDown() {
			ids = append(ids, h.id)
			for _, later := range h.currentDisk().configurationsAfter(meta.AppliedIndex) {
				if slices.Contains(votersOf(later), h.id) {
					configurations = append(configurations, later)
				}
			}
		}
	}
	return !slices.ContainsFunc(configurations, func(c []byte) bool {
		voters := votersOf(c)
		present := slices.DeleteFunc(slices.Clone(voters), func(id string) bool { return !slices.Contains(ids, id) })
		return 2*len(present) <= len(voters)
	})
}

// configurationsAfter returns the encoded Raft configurations that the log has after an index.
func (d *disk) configurationsAfter(index uint64) (all [][]byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, e := range slices.Backward(d.log.all) {
		if e.Index <= index {
			break
		}
		if e.Type == raft.LogConfiguration {
			all = append(all, e.Data)
		}
	}
	return all
}
