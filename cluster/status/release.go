package status

import "fmt"

// A rolling upgrade starts at release 0.18.0. The releases from 0.6.0 on have the same feature level and
// the same preface, so only the version in a pong tells them apart. Earlier ones also have a lower level (cluster.ErrOldRelease).

// UpgradeStep says how to upgrade a cluster that has a node which is TooOld.
const UpgradeStep = "a rolling upgrade starts at 0.18.0: stop all nodes and start them all with the new release, or first upgrade each node to 0.18.0"

// TooOld reports whether version is that of a release before 0.18.0.
func TooOld(version string) bool {
	var minor int
	_, err := fmt.Sscanf(version, "0.%d.", &minor)
	return err == nil && minor < 18
}
