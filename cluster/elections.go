package cluster

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/election"
	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/cluster/rpc"
	"github.com/onced/onced/internal/loglimit"
)

// elections replaces a lost leader sooner than raft would. Package election makes the decisions, and
// elections does the work around it: step gives it an event and a view of this node, and act carries
// out each action that it returns. The result of an action is usually the next event.
type elections struct {
	*process
	raft      *consensus
	peers     *peer.Transport
	conns     *rpc.Conns
	pinger    *pinger
	health    *health
	history   *leaderHistory
	transfers *transfers

	mu       sync.Mutex // nothing waits for a disk or a peer while it is held
	election *election.Election
	tick     *time.Timer // fires when the election wants its next Tick
	warnings *loglimit.Limiter
}

func (e *elections) start() {
	e.election = election.New(e.cfg.NodeID, e.raft.term(), TimeoutsOf(e.cfg.Profile).Heartbeat)
	e.tick, e.warnings = time.NewTimer(0), loglimit.New(time.Minute)
}

// dyingTime is how long a dying process may still accept or reset connections after its first ones
// have closed. isDead tries for that long.
const dyingTime = 100 * time.Millisecond

// run gives the election its ticks, until the node stops.
func (e *elections) run() {
	defer e.tick.Stop()
	for {
		select {
		case <-e.tick.C:
			e.step(election.Tick{})
		case <-e.context.Done():
			return
		}
	}
}

// stepResult is the state of the election after an event. To just read it, call step with a Tick.
type stepResult struct {
	preVote    election.PreVote // whether this node would vote for a candidate, if one has asked
	leaderless bool             // this node knows no living leader
	mayStand   bool             // this node may stand for election
}

// step gives the election an event, and begins its actions in the background. Any goroutine may call
// it. It does nothing before raft runs.
func (e *elections) step(event election.Event) (s stepResult) {
	if !e.raft.running.Load() {
		return s
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	now, view := time.Now(), e.view()
	actions := e.election.Step(now, view, event)
	e.tick.Reset(e.election.Next(now, view))
	s.leaderless, s.mayStand = e.election.Leaderless(now, view), e.election.MayStand(now, view)
	if s.leaderless {
		e.history.noteLost(view, e.election.Dead())
	}
	for _, action := range actions {
		if a, ok := action.(election.Respond); ok {
			s.preVote = a.PreVote
		} else {
			e.spawn(func() { e.act(action) })
		}
	}
	return s
}

func (e *elections) view() election.View {
	v := election.View{Term: e.raft.CurrentTerm(), Busy: e.raft.trans.Behind(), Log: e.raft.trans.LogEnd(), Voters: e.raft.voters(), Fitness: e.health.fitness()}
	_, leader := e.raft.LeaderWithID()
	v.Leader, v.Heard = string(leader), e.raft.trans.Heard()
	v.Sync, _ = e.health.syncTimes()
	if e.raft.joining() {
		v.Voters = nil // they are those of the past, and only a voter stands
	}
	if v.Leader == e.cfg.NodeID {
		v.Peers = e.health.reports()
	}
	return v
}

func (e *elections) act(action election.Action) {
	switch a := action.(type) {
	case election.Probe: // is the leader dead?
		if e.isDead(a.Leader) {
			e.step(election.FoundDead(a))
		}
	case election.Ask: // would this voter vote for us? The request travels in a ping
		response, _ := e.pinger.ping(e.context, a.To, ping{Candidacy: &a.Candidacy}) // an error counts as a refusal
		e.step(election.Responded{From: a.To, Round: a.Round, PreVote: response.PreVote})
	case election.Stand:
		e.log.Info("no leader: starting an election", "term", a.Term+1)
		e.raft.trans.Stand(a.Term)
	case election.Ping: // can we send commands to the leader?
		e.step(election.Pinged{Leader: a.Leader, Reached: e.reaches(a.Leader)})
	case election.Transfer:
		e.log.Warn("most nodes cannot connect to this one: transferring leadership. Check any firewall or proxy in front of its address, and its open file limit (ulimit -n)", "address", e.cfg.RaftAdvertise)
		if err := e.transfers.toVoter(e.context, ""); err != nil {
			e.log.Warn("leadership transfer failed", "err", err)
		}
		e.step(election.Transferred{})
	}
}

// isDead reports whether the leader is dead: nothing listens at its address any more, or the node
// there says that it does not lead. A connection that is made but not accepted (peer.Refusal) proves
// nothing: a living leader also refuses a follower that has yet to apply a change of nodes.
func (e *elections) isDead(leader string) bool {
	ctx, cancel := context.WithTimeout(e.context, dyingTime)
	defer cancel()
	for ctx.Err() == nil {
		if e.peers.Dead(ctx, leader) {
			return true
		}
		if response, err := e.pinger.ping(ctx, leader, ping{}); err == nil {
			return response.Role != raft.Leader.String()
		}
		sleep(e.context, 2*time.Millisecond) // the process is just ending or starting, or cannot be reached
	}
	return false
}

// reaches reports whether this node can send commands to the leader. Under load a ping may time out
// behind large commands, so any data from the leader during the ping counts too.
func (e *elections) reaches(leader string) bool {
	received := &e.conns.To(leader).Received
	before := received.Load()
	_, err := e.pinger.ping(e.context, leader, ping{})
	if err == nil || received.Load() != before {
		return true
	}
	if from, _ := e.cutOffFrom(); from == leader && e.warnings.Allow(leader) {
		e.log.Warn("this node receives the leader's heartbeats, but cannot send it commands", "leader", leader, "err", err)
	}
	return false
}

// leaderless reports whether this node knows no living leader.
func (e *elections) leaderless() bool { return e.step(election.Tick{}).leaderless }

// cutOffFrom is Election.CutOffFrom.
func (e *elections) cutOffFrom() (leader string, since time.Duration) {
	if !e.raft.running.Load() {
		return "", 0
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.election.CutOffFrom()
}

// CanLead, MayStand and MayGrant implement raftfix.Candidate.
func (e *elections) CanLead() bool  { return e.health.fitness().CanLead() }
func (e *elections) MayStand() bool { return e.step(election.Tick{}).mayStand }

func (e *elections) MayGrant(log election.Position) bool {
	return e.step(election.RaftAsked{Log: log}).preVote == election.Granted
}
