package cluster

import (
	"context"
	"time"

	"github.com/onced/onced/fsm"
)

// AwaitLevel waits until the cluster has reached a feature level. It returns ErrConflict if a node prevents that.
func (n *Node) AwaitLevel(ctx context.Context, level uint32) error {
	if n.committer.hasLevel(level) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, n.cfg.RequestTimeout)
	defer cancel()
	return n.committer.awaitLevel(ctx, level)
}

// AwaitResource waits until this node's state has a resource of the namespace with an id above after, or ctx ends. It adds
// nothing to the log. It returns ErrUnavailable if the node stops, or may no longer learn of new resources.
func (n *Node) AwaitResource(ctx context.Context, namespace, after string) (found bool, _ error) {
	changed, stopWaiting := n.waiters.wait(fsm.FeedOf(namespace))
	defer stopWaiting()
	check := time.Tick(time.Second)
	for look := true; ; {
		if look {
			if _, found, err := n.Resources(namespace, after, 0); found || err != nil {
				return found, err
			}
		}
		select {
		case <-changed:
			look = true
			continue
		case <-check:
			look = false
		case <-n.draining.Done():
		case <-ctx.Done():
		}
		if n.Ready() != nil || n.CutOff() {
			return false, &unavailable{}
		}
		if ctx.Err() != nil {
			return false, nil
		}
	}
}
