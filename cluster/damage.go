package cluster

import (
	"time"
)

// This file is the node's side of a damaged store. state/damage.go explains when damage is only reported.

// checkIntact returns an error that is ErrDamaged if the store is marked as damaged. Such a node does not
// even forward commands: it applies nothing, so its tokens and its feature level are out of date.
func (n *Node) checkIntact() error {
	if n.state.Damaged() {
		return &unavailable{cause: ErrDamaged}
	}
	return nil
}

// scrubPause is the time between two scrubs. A key with the default ttl of 24 h is read up to four times.
const scrubPause = 6 * time.Hour

// keepScrubbing looks for damage in the store's files, until the node stops.
func (n *Node) keepScrubbing() {
	for pause := n.cfg.firstScrubAfter; sleep(n.context, pause); pause = scrubPause {
		if err := n.state.Scrub(n.context); err != nil && n.context.Err() == nil {
			n.log.Error("the store cannot be checked for damage: check the disk", "error", err)
		}
	}
}

// leaveToIntact transfers leadership to a voter with an intact store, if there is one. A leader with a
// damaged store can send no snapshot, so a new or lagging node would never catch up.
func (n *Node) leaveToIntact() {
	if !n.raft.running.Load() {
		return // raft asks for the snapshot again
	}
	for _, target := range n.transfers.targets() {
		response, err := n.pinger.ping(n.context, string(target.ID), ping{})
		if err == nil && response.Ready && !response.StoreDamaged && n.transfers.toVoter(n.context, string(target.ID)) == nil {
			return
		}
	}
}
