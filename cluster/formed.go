package cluster

import "context"

// A node belongs to no cluster until the nodes of its list have formed one, or a running cluster has admitted
// it (package peer). The other nodes may be healthy meanwhile, so its errors must not blame the quorum.

// awaitFormed returns once this node belongs to a cluster. At a first start it waits, because the other nodes
// may be about to start too. If only an operator can help, it fails at once.
func (cm *committer) awaitFormed(ctx context.Context) error {
	for tries := 0; !cm.raft.running.Load(); tries++ {
		why := cm.peers.WhyNotFormed()
		if why == nil {
			break
		}
		if cm.peers.Outside() || cm.backOff(ctx, tries, nil) != nil {
			sendElsewhere(ctx)
			return notFormed(why)
		}
	}
	return nil
}

// checkInside fails if only an operator can give this node a cluster. Its state then says nothing about any key.
func (cm *committer) checkInside() error {
	if cm.raft.running.Load() {
		return nil
	}
	if why := cm.peers.WhyNotFormed(); why != nil && cm.peers.Outside() {
		return notFormed(why)
	}
	return nil
}

func notFormed(why error) error { return &unavailable{cause: &NotFormedError{why}} }
