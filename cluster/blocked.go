package cluster

import (
	"time"

	"github.com/onced/onced/fsm"
)

// loggedPerSecond is how many newly blocked keys the leader logs in a second, and how many
// duplicate purchases each node logs.
const loggedPerSecond = 10

// logBlocked logs keys that have just become blocked (see Node.Blocked). Only a leader that has
// caught up logs them. So the old entries that a node applies after a start are not logged again.
func (d *duties) logBlocked(keys []fsm.Held) {
	if !d.raft.appliedOwnTerm.Load() {
		return
	}
	for _, held := range keys {
		if suppressed, ok := d.blockedLogs.Allow(time.Now()); ok {
			d.logBlockedKey(held, suppressed)
		}
	}
}

// logAllBlocked logs up to 1,000 keys that are blocked when this node begins to lead. Most were
// logged before, but not those that became blocked while no node led.
func (d *duties) logAllBlocked() {
	keys, _ := d.state.Blocked(fsm.Key{}, 1000) // after an error there are none
	for _, held := range keys {
		d.logBlockedKey(held, 0)
	}
}

func (d *duties) logBlockedKey(held fsm.Held, suppressed int) {
	why := "its lease expired without a response"
	if held.Record.Failed {
		why = "its owner reported that it cannot know"
	}
	origin := held.Record.GetOrigin()
	d.log.Warn("the outcome of a request is unknown: its key is blocked until it is settled", "reason", why,
		"route", origin.GetRoute(), "namespace", held.Key.Namespace, "key", held.Key.Hash(),
		"ran_on", origin.GetNode(), "attempt", held.Record.Attempt, "unlogged", suppressed)
}
