package cluster

import (
	"fmt"

	"github.com/onced/onced/cluster/status"
)

// checkLeaderRelease returns an error if the leader is TooOld. The first node of a rolling upgrade from such a release is then
// not ready, so the rollout stops while the other nodes still serve. A follower that is TooOld takes no node out of service.
func (n *Node) checkLeaderRelease() error {
	leader, _ := n.raft.leader.get()
	if version := n.pinger.contact(leader).version; status.TooOld(version) {
		return fmt.Errorf("the leader, %s, runs release %s, and %s", leader, version, status.UpgradeStep)
	}
	return nil
}
