package cluster

import "fmt"

// A rolling upgrade starts at release 0.18.0. The releases from 0.6.0 on have the same feature level and
// the same preface, so only the version in a pong tells them apart. Earlier ones also have a lower level (ErrOldRelease).

// UpgradeStep says how to upgrade a cluster that has a node which is TooOld.
const UpgradeStep = "a rolling upgrade starts at 0.18.0: stop all nodes and start them all with the new release, or first upgrade each node to 0.18.0"

// TooOld reports whether version is that of a release before 0.18.0. api/ui/headline.js has the same rule.
func TooOld(version string) bool {
	var minor int
	_, err := fmt.Sscanf(version, "0.%d.", &minor)
	return err == nil && minor < 18
}

// checkLeaderRelease returns an error if the leader is TooOld. The first node of a rolling upgrade from such a release is then
// not ready, so the rollout stops while the other nodes still serve. A follower that is TooOld takes no node out of service.
func (n *Node) checkLeaderRelease() error {
	leader, _ := n.raft.leader.get()
	if version := n.pinger.contact(leader).version; TooOld(version) {
		return fmt.Errorf("the leader, %s, runs release %s, and %s", leader, version, UpgradeStep)
	}
	return nil
}
