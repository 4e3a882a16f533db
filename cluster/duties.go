package cluster

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/fsm"
)

const (
	// pingInterval is how often the leader reads every clock and announces its time.
	pingInterval = 100 * time.Millisecond
	// checkInterval is how often the leader looks for occasional work: a new cluster to bind, a
	// feature level to raise, a node to make a voter, records that are due. Every node also checks
	// as often whether it is still a member.
	checkInterval = 250 * time.Millisecond
)

// startDuties begins what the leader does in its term. The returned function ends that and waits.
func (n *Node) startDuties() (stop func()) {
	ctx, cancel := context.WithCancel(n.context)
	var running sync.WaitGroup
	n.clock.startTerm()
	running.Go(func() { n.keepTime(ctx) })
	running.Go(func() {
		// First commit an entry without effect. Once it is applied, so is everything that was
		// committed in earlier terms. Raft's own entry at the beginning of a term is not shown to
		// the state machine: nodes with the same log could name different entries as the last
		// applied one, and a follower could seem to be behind forever.
		for n.Barrier(ctx) != nil {
			if ctx.Err() != nil {
				return
			}
		}
		n.appliedOwnTerm.Store(true)
		n.logAllBlocked()
		running.Go(func() { n.keepSweeping(ctx) })
		for range every(ctx, checkInterval) {
			if !n.bound() {
				n.bind(ctx)
			}
			if n.bound() {
				n.raiseLevel(ctx, n.state.Meta().Members)
			}
		}
	})
	running.Go(func() {
		for range every(ctx, checkInterval) {
			n.promote(ctx) // it may wait for another change of members
		}
	})
	return func() {
		cancel()
		n.proposer.setOpen(false) // answers the queued commands at once
		running.Wait()
		n.appliedOwnTerm.Store(false)
		n.proposer.setOpen(false) // keepTime may have opened it again
	}
}

// keepTime reads the clocks. Once a majority of them is known, it opens the proposer, which then
// accepts commands.
//
// It opens it only if this node can lead, which it cannot while its disk hangs or it is loading its
// keys. Then it was elected only to send the others an entry that they lack (see
// election.Election.MayStand), and a new command would be another such entry.
func (n *Node) keepTime(ctx context.Context) {
	tick := time.NewTicker(pingInterval)
	defer tick.Stop()
	n.pingServers(ctx)
	for open := false; ; {
		if _, ok := n.clock.stamp(); ok && !open && n.fitness().CanLead() {
			n.proposer.setOpen(true)
			open = true
			n.noteElected()
			n.pingServers(ctx) // the others learn the time at once
		}
		select {
		case <-n.clockUpdated:
		case <-tick.C:
			n.pingServers(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// pingServers asks every other server for its clock, and announces cluster time. It does not wait
// for the answers.
func (n *Node) pingServers(ctx context.Context) {
	n.clock.setVoters(n.voters())
	now, ok := n.clock.stamp()
	// After a start the leader may have applied little of its log. Until it has applied
	// an entry of its own term, its progress is no measure for the others.
	var applied uint64
	if n.appliedOwnTerm.Load() {
		applied = n.state.Applied()
	}
	if ok {
		n.clock.setAnnounced(now)
		n.ready.setLeaderApplied(applied)
	}
	p := ping{Leader: ok, Time: now, Applied: applied, Changes: n.history.get()}
	for _, s := range n.servers() {
		id := string(s.ID)
		if id == n.cfg.NodeID {
			continue
		}
		if _, inFlight := n.pinging.LoadOrStore(id, nil); inFlight {
			continue
		}
		n.spawn(func() {
			defer n.pinging.Delete(id)
			asked := time.Now()
			if answer, err := n.pingPeer(ctx, id, p); err == nil {
				n.clock.setPeer(id, answer.Wall, asked)
				signal(n.clockUpdated)
			}
		})
	}
}

// servers returns raft's latest configuration.
func (n *Node) servers() []raft.Server {
	return n.raft.GetConfiguration().Configuration().Servers
}

// voters returns the ids of the servers that have a vote.
func (n *Node) voters() (ids []string) {
	for _, s := range n.servers() {
		if s.Suffrage == raft.Voter {
			ids = append(ids, string(s.ID))
		}
	}
	return ids
}

// bind proposes the entry that names a new cluster and its nodes, once each of them has stored that
// list. No command of a client is accepted before. So if a node loses its disk meanwhile, nothing
// is lost that was acknowledged. The feature level is raised first, so that it holds for the first
// request too.
func (n *Node) bind(ctx context.Context) {
	clusterID, members := n.peers.Roster()
	if n.peers.CheckMembership(ctx) != nil || !n.raiseLevel(ctx, members) {
		return
	}
	o, err := n.Propose(ctx, &fsm.Command{Kind: fsm.Kind_BIND, ClusterId: clusterID, Members: members})
	switch {
	case err != nil && !errors.Is(err, ErrUnavailable):
		n.log.Error("bind cluster", "err", err)
	case err == nil && o.Code != fsm.Code_OK:
		n.log.Error("bind cluster", "err", o.Reason)
	}
}

// raiseLevel raises the cluster's feature level to the highest that every member supports. The
// level says which commands and fields may be in the log. Once it is raised, a binary that does not
// support it refuses to start. raiseLevel returns false if it must be called again.
func (n *Node) raiseLevel(ctx context.Context, members []*fsm.Member) bool {
	current, level := n.state.Meta().FeatureLevel, fsm.FeatureLevel
	for _, m := range members {
		if m.Id == n.cfg.NodeID || level <= current {
			continue
		}
		answer, err := n.pingPeer(ctx, m.Id, ping{})
		if err != nil {
			return false
		}
		level = min(level, answer.Level)
	}
	if level <= current {
		return true
	}
	_, err := n.Propose(ctx, &fsm.Command{Kind: fsm.Kind_FEATURE_LEVEL, Level: level})
	return err == nil
}
