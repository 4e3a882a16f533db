package status

import (
	"slices"
	"strings"
)

// Unreachable reports whether n gave no response. A node that responds and is not ready gives a reason.
func (n Node) Unreachable() bool { return !n.Healthy && n.Reason == "" && n.AppliedIndex == 0 }

// missing reports whether n is down or not ready, for another reason than damage.
func (n Node) missing() bool { return !n.Healthy && !n.StoreDamaged }

func (n Node) full() bool { return n.StoreLimit > 0 && n.StoreBytes >= n.StoreLimit }

func (s Cluster) ids(match func(Node) bool) (ids []string) {
	for _, n := range s.Nodes {
		if match(n) {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

func (s Cluster) count(match func(Node) bool) int { return len(s.ids(match)) }

// nodesThat lists the nodes that match, as in "n1, n3".
func (s Cluster) nodesThat(match func(Node) bool) string { return strings.Join(s.ids(match), ", ") }

func (s Cluster) voters() int { return s.count(func(n Node) bool { return n.Voter }) }

// reachesQuorum reports whether more than half of the voters responded.
func (s Cluster) reachesQuorum() bool {
	silent := s.count(func(n Node) bool { return n.Voter && n.Unreachable() })
	return silent == 0 || 2*silent < s.voters()
}

// LastBackup returns when any node last heard of a stored backup, or 0.
func (s Cluster) LastBackup() (last Stamp) {
	for _, n := range s.Nodes {
		last = max(last, n.LastBackup)
	}
	return last
}

// NodesBySettings groups the nodes by their settings for keys, as in ["n1, n2", "n3"].
func (s Cluster) NodesBySettings() (groups []string) {
	for _, n := range s.Nodes {
		alike := s.nodesThat(func(other Node) bool { return other.SettingsDigest == n.SettingsDigest })
		if n.SettingsDigest != "" && !slices.Contains(groups, alike) { // an unreachable node has no digest
			groups = append(groups, alike)
		}
	}
	return groups
}
