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

// failover replaces a lost leader sooner than raft would. Package election makes the decisions, and
// failover does the work around it: step gives it an event and a view of this node, and act carries
// out each action that it returns. The result of an action is usually the next event.
type failover struct {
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

func (f *failover) start() {
	f.election = election.New(f.cfg.NodeID, f.raft.term(), TimeoutsOf(f.cfg.Profile).Heartbeat)
	f.tick, f.warnings = time.NewTimer(0), loglimit.New(time.Minute)
}

// dyingTime is how long a dying process may still accept or reset connections after its first ones
// have closed. isDead tries for that long.
const dyingTime = 100 * time.Millisecond

// run gives the election its ticks, until the node stops.
func (f *failover) run() {
	defer f.tick.Stop()
	for {
		select {
		case <-f.tick.C:
			f.step(election.Tick{})
		case <-f.context.Done():
			return
		}
	}
}

// stepResult is the state of the election after an event. To just read it, call step with a Tick.
type stepResult struct {
	answer     election.PreVote // whether this node would vote for a candidate, if one has asked
	leaderless bool             // this node knows no living leader
	mayStand   bool             // this node may stand for election
}

// step gives the election an event, and begins its actions in the background. Any goroutine may call
// it. It does nothing before raft runs.
func (f *failover) step(event election.Event) (s stepResult) {
	if !f.raft.running.Load() {
		return s
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	now, view := time.Now(), f.view()
	actions := f.election.Step(now, view, event)
	f.tick.Reset(f.election.Next(now, view))
	s.leaderless, s.mayStand = f.election.Leaderless(now, view), f.election.MayStand(now, view)
	if s.leaderless {
		f.history.noteLost(view, f.election.Dead())
	}
	for _, action := range actions {
		if a, ok := action.(election.Answer); ok {
			s.answer = a.PreVote
		} else {
			f.spawn(func() { f.act(action) })
		}
	}
	return s
}

func (f *failover) view() election.View {
	v := election.View{Term: f.raft.CurrentTerm(), Busy: f.raft.trans.Behind(), Log: f.raft.trans.LogEnd(), Voters: f.raft.voters(), Fitness: f.health.fitness()}
	_, leader := f.raft.LeaderWithID()
	v.Leader, v.Heard = string(leader), f.raft.trans.Heard()
	v.Sync, _ = f.health.syncTimes()
	if f.raft.joining() {
		v.Voters = nil // they are those of the past, and only a voter stands
	}
	if v.Leader == f.cfg.NodeID {
		v.Peers = f.health.reports()
	}
	return v
}

func (f *failover) act(action election.Action) {
	switch a := action.(type) {
	case election.Probe: // is the leader dead?
		if f.isDead(a.Leader) {
			f.step(election.FoundDead(a))
		}
	case election.Ask: // would this voter vote for us? The question travels in a ping
		answer, _ := f.pinger.ping(f.context, a.To, ping{Candidacy: &a.Candidacy}) // an error counts as a refusal
		f.step(election.Answered{From: a.To, Round: a.Round, PreVote: answer.PreVote})
	case election.Stand:
		f.log.Info("no leader: starting an election", "term", a.Term+1)
		f.raft.trans.Stand(a.Term)
	case election.Ping: // can we send commands to the leader?
		f.step(election.Pinged{Leader: a.Leader, Reached: f.reaches(a.Leader)})
	case election.Transfer:
		f.log.Warn("most nodes cannot connect to this one: transferring leadership. Check any firewall or proxy in front of its address, and its open file limit (ulimit -n)", "address", f.cfg.RaftAdvertise)
		if err := f.transfers.toVoter(f.context, ""); err != nil {
			f.log.Warn("leadership transfer failed", "err", err)
		}
		f.step(election.Transferred{})
	}
}

// isDead reports whether the leader is dead: nothing listens at its address any more, or the node
// there says that it does not lead. A connection that is made but not accepted (peer.Refusal) proves
// nothing: a living leader also refuses a follower that has yet to apply a change of nodes.
func (f *failover) isDead(leader string) bool {
	ctx, cancel := context.WithTimeout(f.context, dyingTime)
	defer cancel()
	for ctx.Err() == nil {
		if f.peers.Dead(ctx, leader) {
			return true
		}
		if answer, err := f.pinger.ping(ctx, leader, ping{}); err == nil {
			return answer.Role != raft.Leader.String()
		}
		sleep(f.context, 2*time.Millisecond) // the process is just ending or starting, or cannot be reached
	}
	return false
}

// reaches reports whether this node can send commands to the leader. Under load a ping may time out
// behind large commands, so any data from the leader during the ping counts too.
func (f *failover) reaches(leader string) bool {
	received := &f.conns.To(leader).Received
	before := received.Load()
	_, err := f.pinger.ping(f.context, leader, ping{})
	if err == nil || received.Load() != before {
		return true
	}
	if from, _ := f.cutOffFrom(); from == leader && f.warnings.Allow(leader) {
		f.log.Warn("this node receives the leader's heartbeats, but cannot send it commands", "leader", leader, "err", err)
	}
	return false
}

// leaderless reports whether this node knows no living leader.
func (f *failover) leaderless() bool { return f.step(election.Tick{}).leaderless }

// cutOffFrom returns the leader that this node hears but cannot send commands to, and for how long.
// It returns "" if there is none, or if that has lasted only briefly (Election.CutOffFrom).
func (f *failover) cutOffFrom() (leader string, since time.Duration) {
	if !f.raft.running.Load() {
		return "", 0
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.election.CutOffFrom()
}

// CanLead, MayStand and MayGrant implement raftfix.Candidate. Through them, raft's transport asks
// whether this node can lead, may stand for election, and may grant another node a pre-vote.
func (f *failover) CanLead() bool  { return f.health.fitness().CanLead() }
func (f *failover) MayStand() bool { return f.step(election.Tick{}).mayStand }

func (f *failover) MayGrant(log election.Position) bool {
	return f.step(election.RaftAsked{Log: log}).answer == election.Granted
}
