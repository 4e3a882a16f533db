// This file keeps a sidecar from adding to an overload.
//
// An overloaded node refuses new keys, with a Retry-After of 2 s or more. A refusal costs it almost half as much
// as a grant, so claims that went round the nodes would keep them overloaded. A refused claim therefore moves on
// only to a healthy node that has not refused this sidecar lately. If there is none, its client gets the refusal:
//
//	0 s   n1 refuses claim A. A moves on to n2, which grants it
//	1 s   n2 refuses claim B. B moves on to n3, which refuses it for 4 s. Its client gets Retry-After: 4
//	2 s   claim C goes to n1, whose refusal is the oldest. If n1 refuses C too, its client gets that at once
//
// Every claim gets one try, as it may be a replay, which nodes do not refuse. Other commands ignore all this.

package remote

import (
	"slices"
	"time"

	"github.com/onced/onced/internal/protocol"
)

// lately is how long claims avoid a node after its last refusal.
const lately = 10 * time.Second

func (s *search) noteOverload(n *node, r *refusal) {
	n.overloadedAt.Store(new(time.Now()))
	s.overloaded = protocol.Overloaded.With("the cluster is overloaded, and refuses new keys: wait for as long as Retry-After says, and send the same request again, with the same key")
	s.overloaded.RetryAfter = r.retryAfter
}

// leastOverloaded returns the first healthy node that has not failed in this round, and has not refused a claim lately.
// If there is none, a claim that was not refused yet gets the healthy node whose refusal is the oldest. Otherwise it is nil.
func (c *Cluster) leastOverloaded(s *search) (oldest *node) {
	var oldestAt time.Time
	for _, n := range *c.nodes.Load() {
		if !n.isHealthy() || slices.Contains(s.failed, n) {
			continue
		}
		at := n.overloadedAt.Load()
		if at == nil || time.Since(*at) >= lately {
			return n
		}
		if s.overloaded == nil && (oldest == nil || at.Before(oldestAt)) {
			oldest, oldestAt = n, *at
		}
	}
	return oldest
}
