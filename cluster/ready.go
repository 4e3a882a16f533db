package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/fsm"
)

const (
	// maxLag is how far a ready node may fall behind the leader, or how long it may hear from
	// none, before it is no longer ready.
	maxLag = 10 * time.Second
	// caughtUpLag is the lag at which a node has caught up.
	caughtUpLag = time.Second
	// maxCutOff is how long a node stays ready while it hears the leader but cannot send it commands.
	// If most nodes cannot send any, the leader is replaced before that time (election/reach.go).
	maxCutOff = 2 * time.Second
)

// readiness judges whether this node should be sent requests. The node is ready once it has
// caught up with the leader. It stays ready through elections, until it stops, is removed, or
// is more than maxLag behind. Hearing no leader for maxLag counts as behind, as the node may be cut off.
// Node.Ready also checks that its commands reach the leader.
//
// The lag is a time, not a number of entries. The node remembers how far the leader was at one
// moment, the goal, and measures how long it takes to get there:
//
//	12:00:00.0   the leader has applied entry 5000: this is the goal
//	12:00:00.4   this node has applied entry 5000: it is 0.4 s behind, and sets the next goal
type readiness struct {
	applied  func() uint64 // the last entry that this node has applied
	hasState atomic.Bool   // the node has caught up at least once, in this run or an earlier one
	removed  atomic.Bool   // a peer said that this node was removed, and no leader was heard since

	mu          sync.Mutex
	caughtUp    bool
	leaderIndex uint64    // the last entry that the leader had applied at heardAt
	heardAt     time.Time // the leader's last announcement
	goal        uint64    // an earlier leaderIndex, which stays until this node has applied it
	goalSetAt   time.Time
	clockWaitAt time.Time // when the leader last said that it waits for clocks
}

var (
	errNotCaughtUp = errors.New("this node has not caught up with the leader yet")
	errBehind      = errors.New("this node is more than 10 s behind the leader")
	errNoLeader    = errors.New("this node has not heard from a leader for 10 s")
	errClockWait   = errors.New(`the nodes' clocks disagree, so the leader waits for up to 30 s: see "Clocks" in docs/deploy.md`)
	errDraining    = errors.New("this node is stopping")
)

// setLeaderApplied takes the leader's announcement that it has applied the entry at index. This node has
// caught up if it has applied that entry too, or has reached its goal within caughtUpLag.
func (r *readiness) setLeaderApplied(index uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now, applied := time.Now(), r.applied()
	if r.checkLagLocked(applied) != nil {
		r.caughtUp = false // it fell behind, and must catch up again
	}
	reachedGoal := applied >= r.goal
	inTime := r.goal > 0 && reachedGoal && now.Sub(r.goalSetAt) <= caughtUpLag
	if reachedGoal {
		r.goal, r.goalSetAt = index, now
	}
	r.leaderIndex, r.heardAt = index, now
	r.removed.Store(false)
	r.caughtUp = r.caughtUp || inTime || index > 0 && applied >= index // a new leader announces 0 at first
	if r.caughtUp {
		r.hasState.Store(true) // it stays true if the node falls behind again
	}
}

// noteClockWait takes the leader's word that it waits for clocks. It repeats that with each ping.
func (r *readiness) noteClockWait() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.clockWaitAt = time.Now()
}

// checkLagLocked returns why the node is no longer ready, if it is too far behind.
func (r *readiness) checkLagLocked(applied uint64) error {
	switch {
	case time.Since(r.heardAt) > maxLag:
		return errNoLeader
	case applied < r.goal && time.Since(r.goalSetAt) > maxLag:
		return errBehind
	}
	return nil
}

// lag returns how many entries the leader has applied and this node has not.
func (r *readiness) lag() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.leaderIndex - min(r.applied(), r.leaderIndex)
}

// checkRemoved returns an error that is ErrRemoved if this node was removed.
func (r *readiness) checkRemoved() error {
	if r.removed.Load() {
		return &unavailable{cause: ErrRemoved}
	}
	return nil
}

func (r *readiness) noLeaderFor(d time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return time.Since(r.heardAt) > d
}

// err returns why this node should not be sent requests, or nil.
func (r *readiness) err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.removed.Load() {
		return ErrRemoved
	}
	err := errNotCaughtUp
	if r.caughtUp {
		err = r.checkLagLocked(r.applied())
	}
	if err != nil && r.clockWaitAt.After(r.heardAt) && time.Since(r.clockWaitAt) < time.Second {
		return fmt.Errorf("%w: %w", err, errClockWait)
	}
	return err
}

// askPeersAfter is how long a node hears no leader before it asks the other nodes whether
// it still belongs to the cluster. Raft never tells a node that it was removed.
const askPeersAfter = 3 * pingInterval

func (n *Node) askIfRemoved() {
	if n.ready.noLeaderFor(askPeersAfter) && !n.ready.removed.Load() {
		_ = n.peers.CheckPeers(n.context) // if a peer says that this node was removed, this calls noteRemoved
	}
}

// noteRemoved is called when a peer says that this node was removed. The node then refuses everything,
// and wakes all requests that wait. It serves again if it hears a leader later, as the
// leader's word counts more than a peer's.
func (n *Node) noteRemoved(by *peer.Refusal) {
	if !n.ready.removed.Swap(true) {
		n.log.Warn("this node was removed from its cluster, and refuses all requests", "by the word of", by.By)
		n.waiters.wakeAll()
		n.raft.leader.wake()
	}
}

// Ready returns why this node should not be sent requests, or nil.
func (n *Node) Ready() error {
	if n.state.Damaged() {
		return ErrDamaged
	}
	if !n.raft.running.Load() {
		return cmp.Or(n.peers.WhyNotFormed(), errNotCaughtUp) // WhyNotFormed is nil if raft is about to start
	}
	if loads, read, all := n.state.Loading(); loads { // the store loads its keys in groups, the generations
		return fmt.Errorf("this node is loading its keys: %d of %d generations are done", read, all)
	}
	if n.draining.Err() != nil {
		return errDraining
	}
	if n.vetting.Load() {
		return errVetting
	}
	if err := n.ready.err(); err != nil {
		// Nodes refuse each other if their cluster files have different certificate authorities.
		if why := n.peers.OtherClusterFile(); why != nil {
			return fmt.Errorf("%w: %w", err, why)
		}
		if progress := n.state.Receiving(); progress != "" {
			return fmt.Errorf("%w: %s", err, progress)
		}
		return err
	}
	if leader, since := n.elections.cutOffFrom(); since >= maxCutOff {
		return fmt.Errorf("this node receives heartbeats from the leader, %s, but cannot connect to it", leader)
	}
	meta := n.state.Meta()
	if !meta.Bound() { // the command BIND, which names a new cluster and its nodes, is not applied yet
		return errNotBound
	}
	if err := n.UniqueFields().CheckRoom(n.cfg.Unique...); err != nil { // the node is about to stop, so a rollout must not continue
		return err
	}
	if meta.FeatureLevel < fsm.OldestLevel {
		return ErrOldRelease
	}
	return n.checkLeaderRelease()
}

var errNotBound = errors.New("not every initial peer has started yet: the first start needs all of them")

// AwaitState returns once this node has the cluster's state. Until then, a new node knows neither
// the cluster's id nor its feature level.
func (n *Node) AwaitState(ctx context.Context) error {
	hasState := func() bool { return n.ready.hasState.Load() && n.state.Meta().Bound() }
	if hasState() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, n.cfg.RequestTimeout)
	defer cancel()
	if err := n.committer.awaitFormed(ctx); err != nil {
		return err
	}
	for tries := 0; !hasState(); tries++ {
		if n.backOff(ctx, tries, nil) == nil {
			continue
		}
		if leader, _ := n.raft.leader.get(); leader != "" && n.peers.Joined() {
			return &unavailable{cause: ErrBehind}
		}
		return &unavailable{}
	}
	return nil
}

// CutOff reports whether this node hears no leader, or cannot send it commands. That must have lasted
// longer than it takes to replace a leader: 0.5 s, or 2.1 s with the profile wan.
func (n *Node) CutOff() bool {
	unreached, _ := n.elections.cutOffFrom()
	return unreached != "" || n.ready.noLeaderFor(TimeoutsOf(n.cfg.Profile).Heartbeat+pingInterval)
}
