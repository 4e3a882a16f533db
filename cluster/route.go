package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/onced/onced/fsm"
)

// Propose commits a command and returns its outcome. It waits for a leader if there is none, and
// sends the command again after every ambiguous error. That is safe, because all copies have the
// same request id, by which the state machine knows them. Propose changes c: it sets the fields
// not_after and term, and request_id if there is none.
//
// When the request timeout is over, or ctx ends, the error is ErrUnavailable, and the command may
// have been applied. The same error is returned if a repeated command finds no record to settle:
// the first copy may have settled it, and it may have expired since.
//
// After a FORGET or an ERASE, no node that can be reached replays the response any more. After an
// ERASE, the error is ErrConflict if another node still may.
func (n *Node) Propose(ctx context.Context, c *fsm.Command) (*fsm.Outcome, error) {
	if !c.Unanswered { // such a release is this node's own, and no caller repeats it elsewhere
		var stop func()
		ctx, stop = n.untilCutOff(ctx)
		defer stop()
	}
	r, err := n.commit(ctx, c)
	if c.Withdraws() && r.outcome.GetCode() == fsm.Code_OK {
		ctx, cancel := context.WithTimeout(ctx, n.cfg.RequestTimeout)
		defer cancel()
		behind, err := n.awaitApplied(ctx)
		switch {
		case c.Kind != fsm.Kind_ERASE: // a node that is cut off cannot know of a FORGET
		case err != nil:
			return nil, err
		case len(behind) > 0:
			return nil, fmt.Errorf("%w: the response is erased, but %s may replay it until it has caught up: repeat this then", ErrConflict, strings.Join(behind, " or "))
		}
	}
	return r.outcome, err
}

// Barrier returns once this node has applied everything that was committed
// before the call.
func (n *Node) Barrier(ctx context.Context) error {
	ctx, stop := n.untilCutOff(ctx)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, n.cfg.RequestTimeout)
	defer cancel()
	r, err := n.commit(ctx, &fsm.Command{Kind: fsm.Kind_READ})
	if err != nil {
		return err
	}
	if err := n.awaitEntry(ctx, r.index); err != nil {
		return &unavailable{maybeApplied: true}
	}
	return nil
}

// commit is Propose, and also returns the index of the log entry. It sends c to the leader until
// there is a final outcome. For example, n3 has a command while the leader, n1, dies:
//
//	sent to n1   the connection breaks, so n1 may have committed it
//	no leader    wait for the election
//	sent to n2   the same request id: if n1 had committed the first copy, this one changes nothing
func (n *Node) commit(ctx context.Context, c *fsm.Command) (result, error) {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.RequestTimeout)
	defer cancel()
	if err := n.awaitLevel(ctx, c.NeededLevel()); err != nil {
		return result{}, err
	}
	if c.NeedsCallerLevel() && n.state.Meta().FeatureLevel < fsm.CallerLevel {
		// After a crash, this node may still have to apply the entry that raised the level.
		if n.Barrier(ctx) != nil {
			return result{}, &unavailable{removed: n.ready.removed.Load()}
		}
		if n.state.Meta().FeatureLevel < fsm.CallerLevel {
			defer c.OmitCallerFields()()
		}
	}
	if c.Kind == fsm.Kind_CLAIM {
		defer func(given *fsm.Origin) { c.Origin = given }(c.Origin) // the caller may send c again, at a higher level
		// A gateway names a level only once the cluster has it. This node may learn that later.
		setOrigin(c, n.cfg.NodeID, max(c.Level, n.state.Meta().FeatureLevel))
	}
	if len(c.RequestId) == 0 {
		c.RequestId = make([]byte, 16)
		rand.Read(c.RequestId)
	}
	if size := c.SizeVT(); size > MaxCommand {
		return result{}, fmt.Errorf("send command: %d bytes are more than %d", size, MaxCommand)
	}
	maybeApplied := false
	last := "" // the leader of the last try; tries counts those with the same one
	var encoded []byte
	for tries := 0; ; tries++ {
		leader, changed := n.raftLeader.get()
		if n.ready.removed.Load() {
			return result{}, &unavailable{maybeApplied, true}
		}
		if leader != last {
			last, tries = leader, 0
		}
		r := result{verdict: notApplied} // while there is no leader
		if leader != "" {
			if encoded == nil || c.Term < n.term() { // a command has no effect in a later term
				var err error
				if encoded, err = n.encode(ctx, c); err != nil {
					return result{}, err
				}
			}
			r = n.send(ctx, leader, changed, encoded)
		}
		switch {
		case r.verdict == unknown:
			maybeApplied = true
		case r.verdict != applied: // nothing was done
		case r.outcome.Code == fsm.Code_TOO_LATE, r.outcome.Code == fsm.Code_NOT_BOUND:
			// Send c again. Its not_after was too early, or another leader was elected
			// meanwhile, or the cluster is still forming.
			encoded = nil
		case maybeApplied && maybeSettledBefore(c, r.outcome):
			return result{}, &unavailable{maybeApplied: true}
		default:
			return r, nil
		}
		if n.backOff(ctx, tries, changed) != nil {
			return result{}, &unavailable{maybeApplied: maybeApplied}
		}
	}
}

// encode sets not_after, the caller's deadline in cluster time, and the term, and encodes c.
//
// Because of the term, no copy of c can take effect after another copy was answered:
//
//   - A copy has no effect in an entry of another term, and terms never fall along the log. So a
//     copy of an earlier term comes first.
//   - Copies of the same term go to the same leader, which proposes them in the order in which they
//     were sent (raftfix.Senders).
func (n *Node) encode(ctx context.Context, c *fsm.Command) ([]byte, error) {
	deadline, _ := ctx.Deadline()
	c.NotAfter = n.Now() + time.Until(deadline).Milliseconds() + 1
	c.Term = max(c.Term, n.term())
	b, err := c.MarshalVT()
	if err != nil {
		return nil, fmt.Errorf("encode command: %w", err)
	}
	return b, nil
}

// setOrigin sets which node took a claim, unless the claim already names one. Operators see it if
// the outcome is unknown. Members of older releases would stop at an origin, so there is none below
// fsm.SpellingLevel.
func setOrigin(c *fsm.Command, node string, level uint32) {
	if level < fsm.SpellingLevel {
		c.Origin = nil
		return
	}
	if c.Origin == nil {
		c.Origin = new(fsm.Origin)
	}
	c.Origin.Node = cmp.Or(c.Origin.Node, node)
}

// maybeSettledBefore reports whether o may be the wrong answer to c, if an earlier copy of c may
// have been applied. That copy may have settled the record, and the record may have expired since.
// Then this copy finds nothing to settle.
//
// A RESOLVE with Retry removes the record at once. The state machine remembers its outcome, and
// answers all copies with it.
func maybeSettledBefore(c *fsm.Command, o *fsm.Outcome) bool {
	switch c.Kind {
	case fsm.Kind_COMPLETE, fsm.Kind_FAIL:
	case fsm.Kind_RESOLVE:
		if c.Retry {
			return false
		}
	default:
		return false
	}
	return o.Code == fsm.Code_STALE_FENCE || o.Code == fsm.Code_NOT_FOUND
}

// send gives a command to the leader, which may be this node, and waits for the result. changed is
// closed when raft knows another leader, or none. If there is another one, send stops waiting: a
// leader that hangs must not hold up the command.
func (n *Node) send(ctx context.Context, leader string, changed <-chan struct{}, encoded []byte) result {
	if leader == n.cfg.NodeID {
		ch := make(chan result, 1)
		n.proposer.propose(proposal{command: encoded, done: func(r result) { ch <- r }})
		select {
		case r := <-ch:
			return r
		case <-ctx.Done():
			return result{verdict: unknown}
		}
	}
	startedAt := time.Now()
	ch, forget, err := n.links.to(leader).call(ctx, framePropose, encoded)
	if err != nil {
		return result{verdict: notApplied} // it did not leave this node
	}
	defer forget()
	for {
		select {
		case f := <-ch: // without a payload if the connection broke
			r, err := decodeResult(f.Payload)
			if err == nil {
				n.met.forwardSeconds.Observe(time.Since(startedAt).Seconds())
			}
			return r
		case <-changed:
			var now string
			if now, changed = n.raftLeader.get(); now != leader && now != "" {
				return result{verdict: unknown}
			}
		case <-ctx.Done():
			return result{verdict: unknown}
		}
	}
}

// Begin runs a CLAIM, a CREATE or a CANCEL. Most retries are answered from this node's own state
// (answerLocally), everything else goes through the log.
//
// If another request has claimed the key, Begin waits for the end of that claim, up to wait. Then
// it begins again under a new request id, so a waiting request may become the one that runs.
//
// ErrFull: the key is new, and there is no room for it.
//
// ErrUnavailable after a CLAIM: the caller must not run the request. If its claim is granted after
// all, the grant is released in the background, unless another request of the same attempt has
// received it too.
func (n *Node) Begin(ctx context.Context, c *fsm.Command, wait time.Duration) (*fsm.Outcome, error) {
	ctx, stop := n.untilCutOff(ctx)
	defer stop()
	if c.Same != nil {
		return n.beginCompared(ctx, c, wait)
	}
	return n.begin(ctx, c, wait)
}

// Replay answers a retry from this node's own state, or returns nil. Begin does the same first.
// Call Replay before if the rest of c takes long to compute.
func (n *Node) Replay(c *fsm.Command) *fsm.Outcome {
	if n.ready.checkMember() != nil {
		return nil
	}
	o, err := n.answerLocally(c)
	if err != nil {
		return nil // Begin reports it
	}
	return n.counted(o)
}

func (n *Node) begin(ctx context.Context, c *fsm.Command, wait time.Duration) (*fsm.Outcome, error) {
	var timeout <-chan time.Time
	var changed <-chan struct{}
	for ; ; c.RequestId = nil { // each try is a new request
		if err := n.ready.checkMember(); err != nil {
			return nil, err
		}
		if o, err := n.answerLocally(c); o != nil || err != nil {
			return n.counted(o), err
		}
		if err := n.checkRoom(ctx, c); err != nil {
			return nil, err
		}
		if wait > 0 && changed == nil {
			var stopWaiting func()
			timeout = time.After(wait)
			changed, stopWaiting = n.waiters.wait(c.Places()...)
			defer stopWaiting()
		}
		r, err := n.commit(ctx, c)
		if err != nil {
			n.abandon(c, err)
			return nil, err
		}
		// A large response is not part of the outcome.
		if r.outcome.Code == fsm.Code_REPLAY && r.outcome.Record.Response == nil {
			if o, err := n.replay(ctx, c, r); o != nil || err != nil {
				return n.counted(o), err
			}
			continue
		}
		if r.outcome.Code != fsm.Code_IN_FLIGHT || wait <= 0 {
			return n.counted(r.outcome), nil
		}
		select {
		case <-changed:
			continue
		case <-timeout:
		case <-n.draining.Done():
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		return n.withCurrentTime(r.outcome), nil
	}
}

// counted returns o, and counts it for NodeStatus.
func (n *Node) counted(o *fsm.Outcome) *fsm.Outcome {
	switch o.GetCode() {
	case fsm.Code_GRANTED, fsm.Code_CREATED:
		n.newKeys.Add(1)
	case fsm.Code_REPLAY:
		n.replays.Add(1)
	}
	return o
}

// replay returns r with its response, which is too large to be part of an outcome. It reads the
// response from this node's own state. It returns nil if the record has expired or was
// forgotten since. Then c must begin again.
func (n *Node) replay(ctx context.Context, c *fsm.Command, r result) (*fsm.Outcome, error) {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.RequestTimeout)
	defer cancel()
	if err := n.awaitEntry(ctx, r.index); err != nil {
		return nil, &unavailable{}
	}
	place := c.Place(r.outcome)
	rec, err := n.Lookup(place.Namespace, place.Key)
	if err != nil {
		return nil, fmt.Errorf("look up response: %w", err)
	}
	if rec == nil || rec.Fence != r.outcome.Record.GetFence() {
		return nil, nil
	}
	return &fsm.Outcome{Code: fsm.Code_REPLAY, Record: rec, Time: r.outcome.Time, Former: r.outcome.Former}, nil
}

// withCurrentTime returns o with the time at which the wait ended. By that time the client is told
// how long the claim still lasts.
func (n *Node) withCurrentTime(o *fsm.Outcome) *fsm.Outcome {
	return &fsm.Outcome{Code: o.Code, Record: o.Record, Time: max(o.Time, n.Now()), Former: o.Former}
}

// answerLocally answers a retry from this node's own state, without a commit, or returns nil. Only
// a completed record can be used: it does not change until it expires, unless an operator forgets
// it. Any other state may be outdated here.
//
// The record must not expire within MaxClockSkew, by the later of this node's clock and cluster
// time. There is no local answer if both may be behind (latest), or if an entry of this node's log,
// which it has yet to apply again after a start, forgets the key (unapplied).
func (n *Node) answerLocally(c *fsm.Command) (*fsm.Outcome, error) {
	if loading, _, _ := n.state.Loading(); loading || c.Kind == fsm.Kind_CANCEL {
		return nil, nil
	}
	// Before an upgrade, the key may have been stored in another namespace. The log decides then.
	if c.FormerNamespace != "" {
		if rec, err := n.state.Lookup(c.FormerNamespace, c.Key); rec != nil || err != nil {
			return nil, err
		}
	}
	// Check this before the lookup: the log may be applied at any moment.
	if n.unapplied.keys[fsm.Key{Namespace: c.Namespace, Key: c.Key}] && n.behindLog() {
		return nil, nil
	}
	rec, err := n.state.Lookup(c.Namespace, c.Key)
	if err != nil {
		return nil, fmt.Errorf("look up key: %w", err)
	}
	if rec == nil || rec.State != fsm.State_COMPLETED || rec.Withheld == fsm.Withheld_AS_SAME { // a refused request may run later
		return nil, nil
	}
	now, ok := n.latest()
	if !ok || rec.ExpiresAt <= now+n.cfg.MaxClockSkew.Milliseconds() {
		return nil, nil
	}
	shown := now // by which the client learns how long the record is kept
	if n.clock.isAnnounced() {
		shown = n.Now()
	}
	// The record is that of another request, or of a request to another API (Surface).
	if rec.ReusedBy(c) {
		if c.Surface == fsm.Surface_SURFACE_GATEWAY && c.Level < fsm.SpellingLevel {
			return nil, nil // the rules for fingerprints may have changed since
		}
		n.met.localReplays.Inc()
		return &fsm.Outcome{Code: fsm.Code_KEY_REUSED, Time: shown}, nil
	}
	n.met.localReplays.Inc()
	return &fsm.Outcome{Code: fsm.Code_REPLAY, Record: rec, Time: shown}, nil
}

// abandon releases the grant of a claim that failed, although it may have been applied. Otherwise
// the key would stay in flight, though nobody works on it.
//
// Another request of the same attempt may have received the same grant, and be at work. The state
// machine knows that, and does not release such a grant.
func (n *Node) abandon(c *fsm.Command, cause error) {
	var u *unavailable
	if c.Kind != fsm.Kind_CLAIM || !errors.As(cause, &u) || !u.maybeApplied {
		return
	}
	request, places := c.RequestId, c.Places()
	n.spawn(func() {
		for tries := 0; n.context.Err() == nil; tries++ {
			places = slices.DeleteFunc(places, func(place fsm.Key) bool { return n.releaseUnused(request, place) })
			if len(places) == 0 {
				return
			}
			_ = n.backOff(n.context, tries, nil)
		}
	})
}

// releaseUnused makes one try of abandon, and returns true once there is nothing left to release.
// It reads the record through the log, where this READ comes after all copies of the claim. It also
// releases a claim whose lease has expired, as nobody ran it.
func (n *Node) releaseUnused(request []byte, place fsm.Key) bool {
	o, err := n.Propose(n.context, &fsm.Command{Kind: fsm.Kind_READ, Namespace: place.Namespace, Key: place.Key})
	if err != nil {
		return false
	}
	rec := o.Record
	if o.Code != fsm.Code_OK || rec.GetState() == fsm.State_COMPLETED || rec.GetAnswered() || rec.GetFailed() || string(rec.GetRequestId()) != string(request) {
		return true
	}
	_, _ = n.Propose(n.context, &fsm.Command{Kind: fsm.Kind_RELEASE, Namespace: place.Namespace, Key: place.Key, Fence: rec.Fence, Unanswered: true})
	return false // the next try sees whether it was released
}
