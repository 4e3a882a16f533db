package cluster

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/election"
	"github.com/onced/onced/cluster/loglimit"
)

// failover drives package election, which has all decisions about who leads. This file gives it
// events, and carries out its actions.
type failover struct {
	mu       sync.Mutex // nothing waits for a disk or a peer while it is held
	election *election.Election
	tick     *time.Timer
	logs     *loglimit.Limiter
}

// start prepares for the first event.
func (f *failover) start(cfg Config, term uint64) {
	f.election = election.New(cfg.NodeID, term, TimeoutsOf(cfg.Profile).Heartbeat)
	f.tick, f.logs = time.NewTimer(0), loglimit.New(time.Minute)
}

// dyingTime is how long a process may take to end once its first connections have. Until then the
// kernel still accepts connections, or resets them.
const dyingTime = 100 * time.Millisecond

// watchLeader gives the election its ticks, until the node stops.
func (n *Node) watchLeader() {
	defer n.failover.tick.Stop()
	for {
		select {
		case <-n.failover.tick.C:
			n.step(election.Tick{})
		case <-n.context.Done():
			return
		}
	}
}

// noteDisconnected is called when all connections from a peer have ended. It must not block.
func (n *Node) noteDisconnected(id string) {
	n.spawn(func() { n.step(election.Disconnected{Peer: id}) })
}

// stepped is what the election says after an event.
type stepped struct {
	answer               election.PreVote // to a candidate
	leaderless, mayStand bool
}

// step gives the election an event, and begins its actions in the background. Any goroutine may call
// it. It does nothing before raft runs.
func (n *Node) step(event election.Event) (s stepped) {
	if !n.running.Load() {
		return s
	}
	f := &n.failover
	f.mu.Lock()
	defer f.mu.Unlock()
	now, v := time.Now(), n.view()
	actions := f.election.Step(now, v, event)
	f.tick.Reset(f.election.Next(now, v))
	s.leaderless, s.mayStand = f.election.Leaderless(now, v), f.election.MayStand(now, v)
	if s.leaderless {
		n.noteLost(v, f.election.Dead())
	}
	for _, action := range actions {
		if a, ok := action.(election.Answer); ok {
			s.answer = a.PreVote
		} else {
			n.spawn(func() { n.act(action) })
		}
	}
	return s
}

func (n *Node) view() election.View {
	v := election.View{Term: n.raft.CurrentTerm(), Busy: n.raftTrans.Behind(), Log: n.raftTrans.LogEnd(), Voters: n.voters(), Fitness: n.fitness()}
	_, leader := n.raft.LeaderWithID()
	v.Leader, v.Heard = string(leader), n.raftTrans.Heard()
	v.Sync, _ = n.syncTimes()
	if v.Leader == n.cfg.NodeID {
		v.Peers = n.reports()
	}
	return v
}

func (n *Node) act(action election.Action) {
	switch a := action.(type) {
	case election.Probe:
		if n.isDead(a.Leader) {
			n.step(election.FoundDead(a))
		}
	case election.Ask:
		answer, _ := n.pingPeer(n.context, a.To, ping{Candidacy: &a.Candidacy}) // an error counts as a refusal
		n.step(election.Answered{From: a.To, Round: a.Round, PreVote: answer.PreVote})
	case election.Stand:
		n.log.Info("no leader: standing for election", "term", a.Term+1)
		n.raftTrans.Stand(a.Term)
	case election.Ping:
		n.step(election.Pinged{Leader: a.Leader, Reached: n.reaches(a.Leader)})
	case election.Transfer:
		n.log.Warn("most nodes cannot connect to this one: giving up the lead. Check what is in front of its address, and its limit of open files", "address", n.cfg.RaftAdvertise)
		if err := n.transferLeadership(n.context, ""); err != nil {
			n.log.Warn("give up the lead", "err", err)
		}
		n.step(election.Transferred{})
	}
}

// isDead reports whether the leader is dead: nothing listens at its address any more, or the node
// there says that it does not lead. A peer.Refusal proves nothing: the leader also refuses a
// follower that has yet to apply a change of members.
func (n *Node) isDead(leader string) bool {
	ctx, cancel := context.WithTimeout(n.context, dyingTime)
	defer cancel()
	for ctx.Err() == nil {
		if n.peers.Dead(ctx, leader) {
			return true
		}
		if answer, err := n.pingPeer(ctx, leader, ping{}); err == nil {
			return answer.Role != "" && answer.Role != raft.Leader.String() // earlier releases send no role
		}
		n.sleep(2 * time.Millisecond) // the process is just ending or starting, or cannot be reached
	}
	return false
}

// reaches reports whether the connection for commands to the leader works. Under load a ping may
// wait behind large commands. Then their answers show that it does.
func (n *Node) reaches(leader string) bool {
	received := &n.links.to(leader).received
	before := received.Load()
	_, err := n.pingPeer(n.context, leader, ping{})
	if err == nil || received.Load() != before {
		return true
	}
	if from, _ := n.cutOffFrom(); from == leader && n.failover.logs.Allow(leader) {
		n.log.Warn("this node hears the leader, but cannot send it commands", "leader", leader, "err", err)
	}
	return false
}

// leaderless reports whether this node knows no living leader.
func (n *Node) leaderless() bool { return n.step(election.Tick{}).leaderless }

// cutOffFrom returns the leader that this node hears but cannot send commands to, and for how long,
// or "".
func (n *Node) cutOffFrom() (leader string, since time.Duration) {
	if !n.running.Load() {
		return "", 0
	}
	n.failover.mu.Lock()
	defer n.failover.mu.Unlock()
	return n.failover.election.CutOffFrom()
}

// candidate is the node as raftfix sees it (raftfix.Candidate).
type candidate struct{ n *Node }

func (c candidate) CanLead() bool  { return c.n.fitness().CanLead() }
func (c candidate) MayStand() bool { return c.n.step(election.Tick{}).mayStand }

func (c candidate) MayGrant(log election.Position) bool {
	return c.n.step(election.RaftAsked{Log: log}).answer == election.Granted
}
