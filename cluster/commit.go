package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/cluster/rpc"
	"github.com/onced/onced/cluster/state"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/shed"
)

// MaxCommand is the length of the longest encoded command, in bytes. It is 64 KiB less than a
// frame, because an outcome with the same response and more fields must fit into a frame too.
const MaxCommand = rpc.MaxFrame - 64<<10

// committer gets commands into the log, on whichever node leads.
type committer struct {
	*process // cfg and met
	raft     *consensus
	state    *state.State
	clock    *watchedClock
	ready    *readiness
	waiters  *waiters
	peers    *peer.Transport
	conns    *rpc.Conns
	pinger   *pinger
	cutOff   func() bool // Node.CutOff
	retries  *shed.Turns
	level    atomic.Uint32 // a feature level that the cluster has reached
}

// commit sends c to the leader until there is a final outcome, and returns it with the index of its
// log entry. For example, n3 has a command while the leader, n1, dies:
//
//	sent to n1   the connection breaks, so n1 may have committed it
//	no leader    wait for the election
//	sent to n2   the same request id: if n1 had committed the first copy, this one changes nothing
func (cm *committer) commit(ctx context.Context, c *fsm.Command) (rpc.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, cm.cfg.RequestTimeout)
	defer cancel()
	if err := cm.awaitFormed(ctx); err != nil {
		return rpc.Result{}, err
	}
	err := cm.awaitLevelOf(ctx, c)
	if err != nil {
		return rpc.Result{}, err
	}
	if c.Kind == fsm.Kind_CLAIM { // if the outcome is unknown, operators see where the claim came from
		c.Origin = cmp.Or(c.Origin, new(fsm.Origin))
		c.Origin.Node = cmp.Or(c.Origin.Node, cm.cfg.NodeID)
	}
	identify(c)
	if size := c.SizeVT(); size > MaxCommand {
		return rpc.Result{}, fmt.Errorf("send command: %d bytes are more than %d", size, MaxCommand)
	}
	maybeApplied := false
	lastLeader := "" // tries counts from 0 again for each new leader
	var encoded []byte
	for tries := 0; ; tries++ {
		leader, changed := cm.raft.leader.get()
		if cm.ready.removed.Load() {
			return rpc.Result{}, &unavailable{maybeApplied: maybeApplied, cause: ErrRemoved}
		}
		if leader != lastLeader {
			lastLeader, tries = leader, 0
		}
		r := rpc.Result{Verdict: rpc.NotApplied} // while there is no leader
		if leader != "" {
			if encoded == nil || c.Term < cm.raft.term() { // a copy with an old term would have no effect (encode)
				if encoded, err = cm.encode(ctx, c, maybeApplied); err != nil {
					return rpc.Result{}, err
				}
			}
			r = cm.send(ctx, leader, changed, encoded)
		}
		switch {
		case r.Verdict == rpc.Unknown:
			maybeApplied = true
		case r.Verdict != rpc.Applied: // nothing was done
		case maybeApplied && c.NeedsNewID() && r.Outcome.Time > c.NotAfter: // no copy can succeed any more (encode)
			return rpc.Result{}, &unavailable{maybeApplied: true}
		case r.Outcome.Code == fsm.Code_TOO_LATE, r.Outcome.Code == fsm.Code_NOT_BOUND:
			// Send c again: NotAfter was too early, the term has changed, or the cluster is still forming.
			encoded = nil
		case maybeApplied && maybeSettledBefore(c, r.Outcome):
			return rpc.Result{}, &unavailable{maybeApplied: true}
		default:
			return r, nil
		}
		if cm.awaitNextTry(ctx, c, leader, tries, changed) != nil {
			return rpc.Result{}, &unavailable{maybeApplied: maybeApplied}
		}
	}
}

// identify gives c and its creates a request id each, unless they have one.
func identify(c *fsm.Command) {
	if len(c.RequestId) == 0 {
		c.RequestId = make([]byte, 16)
		rand.Read(c.RequestId)
	}
	for _, create := range c.Creates {
		identify(create)
	}
}

// awaitNextTry keeps the commands that wait, of which there may be thousands, from delaying the election that they
// wait for. They do not poll while there is no leader. Then creates and claims take turns, so that raft's messages,
// renewals and completions go first.
func (cm *committer) awaitNextTry(ctx context.Context, c *fsm.Command, leader string, tries int, changed <-chan struct{}) (err error) {
	if leader == "" {
		err = cm.await(ctx, nil, changed)
	} else {
		err = cm.backOff(ctx, tries, changed)
	}
	if c.Kind == fsm.Kind_CREATE || c.Kind == fsm.Kind_BATCH || c.Kind == fsm.Kind_CLAIM {
		cm.retries.Await()
	}
	return cmp.Or(err, ctx.Err()) // ctx may have ended during the turn
}

// encode sets c.NotAfter, the caller's deadline in cluster time, and c.Term, and encodes c.
//
// Because of the term, no copy of c can take effect after another copy got its outcome:
//
//   - A copy has no effect in an entry of another term, and terms never fall along the log. So a
//     copy of an earlier term comes first.
//   - Copies of the same term go to the same leader, which proposes them in the order in which they
//     were sent (raftfix.Senders).
//
// A create that may have been applied keeps its NotAfter, because the state recognizes its copies only until then.
func (cm *committer) encode(ctx context.Context, c *fsm.Command, maybeApplied bool) ([]byte, error) {
	if deadline, _ := ctx.Deadline(); !c.NeedsNewID() || !maybeApplied {
		c.NotAfter = cm.clock.Now() + time.Until(deadline).Milliseconds() + 1
	}
	c.Term = max(c.Term, cm.raft.term())
	b, err := c.MarshalVT()
	if err != nil {
		return nil, fmt.Errorf("encode command: %w", err)
	}
	return b, nil
}

// send gives a command to the leader, which may be this node, and waits for the result. It stops waiting
// for a peer once another node leads, so that a leader that hangs does not hold up the command.
// changed is closed when raft knows another leader, or none.
func (cm *committer) send(ctx context.Context, leader string, changed <-chan struct{}, encoded []byte) rpc.Result {
	if leader == cm.cfg.NodeID {
		ch := make(chan rpc.Result, 1)
		cm.raft.proposer.propose(proposal{command: encoded, done: func(r rpc.Result) { ch <- r }})
		select {
		case r := <-ch:
			return r
		case <-ctx.Done():
			return rpc.Result{Verdict: rpc.Unknown}
		}
	}
	startedAt := time.Now()
	ch, forget, err := cm.conns.To(leader).Call(ctx, rpc.FramePropose, encoded)
	if err != nil {
		return rpc.Result{Verdict: rpc.NotApplied} // it did not leave this node
	}
	defer forget()
	for {
		select {
		case f := <-ch: // without a payload if the connection broke
			r, err := rpc.DecodeResult(f.Payload)
			if err == nil {
				cm.met.forwardSeconds.Observe(time.Since(startedAt).Seconds())
			}
			return r
		case <-changed:
			var current string
			if current, changed = cm.raft.leader.get(); current != leader && current != "" {
				return rpc.Result{Verdict: rpc.Unknown}
			}
		case <-ctx.Done():
			return rpc.Result{Verdict: rpc.Unknown}
		}
	}
}

// maybeSettledBefore reports whether o may be wrong because an earlier copy of c was applied.
// Suppose that copy completed the record, and the record has expired since. Then this copy finds
// nothing to settle, although c has succeeded.
//
// A RESOLVE with Retry is exempt: the state machine gives all its copies the first outcome.
func maybeSettledBefore(c *fsm.Command, o *fsm.Outcome) bool {
	settles := c.Kind == fsm.Kind_COMPLETE || c.Kind == fsm.Kind_FAIL || c.Kind == fsm.Kind_RESOLVE && !c.Retry
	return settles && (o.Code == fsm.Code_STALE_FENCE || o.Code == fsm.Code_NOT_FOUND)
}

// Propose commits a command and returns its outcome. It sets c.NotAfter and c.Term, and c.RequestId
// if that is empty.
//
// ErrUnavailable: the command may have been applied. The request has timed out, ctx has ended, or
// the outcome may be wrong (maybeSettledBefore).
//
// The RELEASE of an undelivered grant then goes on in the background.
//
// After a command that forgets or erases, Propose waits until no reachable node replays the response. If
// another node still may, one that erases returns ErrConflict.
func (n *Node) Propose(ctx context.Context, c *fsm.Command) (*fsm.Outcome, error) {
	if err := n.checkIntact(); err != nil {
		return nil, err
	}
	if o, err := n.confirmStored(ctx, c); o != nil || err != nil {
		return o, err
	}
	// A node that is cut off gives up early, so that the caller can try another. But the release of an
	// undelivered grant (Undelivered) has no caller who could.
	if !c.Undelivered {
		var stop func()
		ctx, stop = n.committer.untilCutOff(ctx)
		defer stop()
	}
	r, err := n.committer.commit(ctx, c)
	if c.Undelivered && errors.Is(err, ErrUnavailable) {
		n.committer.keepReleasing(fsm.Key{Namespace: c.Namespace, Key: c.Key}, c.Fence)
	}
	if c.Withdraws() && r.Outcome.GetCode() == fsm.Code_OK {
		ctx, cancel := context.WithTimeout(ctx, n.cfg.RequestTimeout)
		defer cancel()
		behind, err := n.committer.awaitAllApplied(ctx)
		switch {
		case c.Kind == fsm.Kind_FORGET: // it succeeds even if some node is behind
		case err != nil:
			return nil, err
		case len(behind) > 0:
			return nil, fmt.Errorf("%w: the response is erased, but %s may replay it until it has caught up: no further call is needed, and `onced status` shows when every node is ready", ErrConflict, strings.Join(behind, " or "))
		}
	}
	return r.Outcome, err
}

// Barrier is ReadBarrier, and also waits until its own entry is applied. The stored state then has the
// current time, which a backup needs.
func (n *Node) Barrier(ctx context.Context) error {
	if err := n.checkIntact(); err != nil {
		return err
	}
	return n.committer.barrier(ctx)
}

// barrier is Node.Barrier: it commits an entry without effect, and waits until that is applied here.
func (cm *committer) barrier(ctx context.Context) error {
	ctx, stop := cm.untilCutOff(ctx)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, cm.cfg.RequestTimeout)
	defer cancel()
	_, err := cm.apply(ctx, &fsm.Command{Kind: fsm.Kind_READ})
	return err
}

// apply commits c, and waits until this node has applied it.
func (cm *committer) apply(ctx context.Context, c *fsm.Command) (*fsm.Outcome, error) {
	r, err := cm.commit(ctx, c)
	if err == nil && cm.waiters.awaitEntry(ctx, r.Index) != nil {
		return nil, &unavailable{maybeApplied: true, cause: ErrBehind}
	}
	return r.Outcome, err
}

// awaitAllApplied waits until the other nodes have applied everything that was committed before the
// call. It does not wait for nodes that are not ready or do not respond, but returns their ids.
func (cm *committer) awaitAllApplied(ctx context.Context) (behind []string, _ error) {
	if err := cm.barrier(ctx); err != nil {
		return nil, err
	}
	index := cm.state.Applied()
	for _, node := range cm.state.Meta().OtherNodes(cm.cfg.NodeID) {
		for tries := 0; ; tries++ {
			response, err := cm.pinger.ping(ctx, node.Id, ping{})
			if err == nil && response.Applied >= index {
				break
			}
			if err != nil || !response.Ready {
				behind = append(behind, node.Id)
				break
			}
			if err := cm.backOff(ctx, tries, nil); err != nil {
				return nil, &unavailable{maybeApplied: true}
			}
		}
	}
	return behind, nil
}

// abandon cleans up after Node.Begin has failed with cause. The client will not run its request, but
// the claim c may have been granted, and would hold the key for nothing. So abandon releases that
// grant in the background.
//
// Meanwhile the client may repeat its claim at another node, with the same attempt id. It then gets
// the same grant and runs, so the grant must stay. The order in the log decides this race:
//
//	c, repeat, RELEASE   the repeat marks the grant as received (Delivered), so our RELEASE is refused
//	c, RELEASE, repeat   the key is free, and the repeat gets a new grant
//	repeat, c            the record has the request id that the other node made up, so we leave it alone
func (cm *committer) abandon(c *fsm.Command, cause error) {
	failure, ok := errors.AsType[*unavailable](cause)
	if c.Kind != fsm.Kind_CLAIM || !ok || !failure.maybeApplied {
		return
	}
	requestID, places := c.RequestId, c.Places() // the record may also be in c.FormerNamespace
	cm.spawn(func() {
		for tries := 0; cm.context.Err() == nil; tries++ {
			places = slices.DeleteFunc(places, func(place fsm.Key) bool { return cm.releaseUnused(requestID, place) })
			if len(places) == 0 {
				return
			}
			_ = cm.backOff(cm.context, tries, nil)
		}
	})
}

// releaseUnused tries once to release the grant of a request, even if its lease has expired. It returns
// true once there is nothing left to release. A local read could miss a claim that is still on its way.
// So it sends a READ through the log, which comes after every copy of the claim that takes effect.
func (cm *committer) releaseUnused(requestID []byte, place fsm.Key) bool {
	r, err := cm.commit(cm.context, &fsm.Command{Kind: fsm.Kind_READ, Namespace: place.Namespace, Key: place.Key})
	if err != nil {
		return false
	}
	rec := r.Outcome.Record
	ours := r.Outcome.Code == fsm.Code_OK && string(rec.GetRequestId()) == string(requestID)
	used := rec.GetState() == fsm.State_COMPLETED || rec.GetDelivered() || rec.GetFailed() // a client has received the grant
	if !ours || used {
		return true
	}
	_ = cm.releaseUndelivered(place, rec.Fence)
	return false // the next try sees whether it was released
}

// keepReleasing repeats the release of a grant whose client has disconnected, until it is committed. No client
// would repeat it, so an outage that outlasts one try would block a key although nothing has run.
func (cm *committer) keepReleasing(place fsm.Key, fence uint64) {
	cm.spawn(func() {
		for tries := 0; cm.backOff(cm.context, tries, nil) == nil; tries++ {
			if cm.releaseUndelivered(place, fence) == nil {
				return
			}
		}
	})
}

// releaseUndelivered is safe at any time: the state machine keeps a grant that a client has received.
func (cm *committer) releaseUndelivered(place fsm.Key, fence uint64) error {
	_, err := cm.commit(cm.context, &fsm.Command{Kind: fsm.Kind_RELEASE, Namespace: place.Namespace, Key: place.Key, Fence: fence, Undelivered: true})
	return err
}

// A node that is cut off from its peers still responds to its callers, but commits nothing. It cannot
// know whether the others have a quorum, so a command normally waits there for 10 s. A caller
// that knows other nodes says so (Failover), and then gets its error after 1 s:
//
//	0.0 s   n1 loses its connections to n2 and n3, and takes a claim
//	0.4 s   n2 and n3 have a leader
//	0.5 s   n1 has heard no leader for too long: it is cut off
//	1.0 s   n1 gives up, and the caller sends the claim to n2, with the same attempt id
//
// Without a quorum anywhere, the caller spends 1 s at each node in turn, until it times out. A
// node whose commits are only slow is not cut off, and keeps the command.
//
// The claim at n1 may have been applied before the connections were lost. The attempt id then gets the caller
// the same grant from n2. Once n1 is connected again, it releases its claim only if nobody got that
// grant: abandon explains why that is safe.
//
// A retry with another attempt id does not get that grant. It finds the key in flight, until n1 is back
// or the lease ends. That happens if a proxy repeats a request at the gateway of another node.

// failoverAfter is how long a command waits at least before the node sends its caller elsewhere.
// Most elections are over by then.
const failoverAfter = time.Second

// Failover tracks one request of a caller that can ask another node. The zero value is ready for use.
type Failover struct{ gaveUp atomic.Bool }

type failoverKey struct{}

// Context returns a context for the calls of the request. With it, Begin, Propose and Barrier fail
// after 1 s if the node is cut off.
func (f *Failover) Context(ctx context.Context) context.Context {
	return context.WithValue(ctx, failoverKey{}, f)
}

// WithoutFailover returns a context whose calls wait at this node for their full time. It is for a
// request that has its grant: no other node can take that over.
func WithoutFailover(ctx context.Context) context.Context {
	return context.WithValue(ctx, failoverKey{}, nil)
}

// GaveUp reports whether a call has ended early because the node is cut off.
func (f *Failover) GaveUp() bool { return f.gaveUp.Load() }

// sendElsewhere tells a caller that knows other nodes to ask one of them.
func sendElsewhere(ctx context.Context) {
	if f, ok := ctx.Value(failoverKey{}).(*Failover); ok {
		f.gaveUp.Store(true)
	}
}

// untilCutOff returns a context that ends when the caller should ask another node. For a caller
// that knows no other, it returns ctx.
func (cm *committer) untilCutOff(ctx context.Context) (_ context.Context, stop func()) {
	f, ok := ctx.Value(failoverKey{}).(*Failover)
	if !ok {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	watch := time.AfterFunc(failoverAfter, func() {
		for range every(ctx, pingInterval) {
			if cm.cutOff() {
				f.gaveUp.Store(true)
				cancel()
			}
		}
	})
	return ctx, func() { watch.Stop(); cancel() }
}
