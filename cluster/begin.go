package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/onced/onced/cluster/rpc"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/loglimit"
	"github.com/onced/onced/internal/shed"
)

// A command takes this way, from the node that gets it to its outcome:
//
//	Begin      replays a retry from this node's own state, and waits for a key that is in flight
//	           A new key then waits in line
//	Propose    replaces Begin for all other commands
//	commit     finds the leader, and repeats the command until its outcome is certain
//	send       gives it to the proposer of this node, or to that of the leader (package rpc, serve.go)
//	proposer   packs commands into one log entry, which every node applies (package fsm)
//
// fsm/fsm.proto explains the fields of commands and outcomes, and fsm/level.go the feature levels.

// Replay decides a retry from this node's own state, or returns nil. Begin does that too. Call
// Replay first only to skip work that a replay does not need, such as making the response of a CREATE.
func (n *Node) Replay(c *fsm.Command) *fsm.Outcome {
	if n.ready.checkRemoved() != nil {
		return nil
	}
	n.duplicates.dropEmpty(c)
	o, _, _ := n.local.decide(c) // nil after an error, which Begin reports
	return n.met.count(o)
}

// NewKeys returns the gate at which creates and claims of new keys wait at this node.
func (n *Node) NewKeys() *shed.Gate { return n.newKeys }

// CheckOverload returns a *shed.Refusal if the key of c is new, and this node has no time for it. turn says how the request's
// wait for the CPU has ended. A create or claim over HTTP waits before its body is read, so that it costs little meanwhile.
// A gateway's claim waits in Begin, once its key is known to be new.
func (n *Node) CheckOverload(c *fsm.Command, turn shed.Turn) error {
	if turn != shed.Late {
		return nil
	}
	if rec, err := n.Lookup(c.Namespace, c.Key); rec != nil || err != nil { // Begin reports an error that lasts
		return nil
	}
	return n.newKeys.Refuse()
}

// Begin runs a CLAIM, a CREATE, a BATCH or a CANCEL. Most retries are replayed from this node's own state
// (local.go), everything else goes through the log. So does a BATCH, whose creates all count as new keys.
//
// If another request has claimed the key, Begin waits for the end of that claim, up to wait. Then
// it begins again under a new request id, so a waiting request may become the one that runs.
//
// ErrFull: the key is new, and the store is full.
//
// *shed.Refusal: the key is new, and this node is overloaded. Nothing was stored.
//
// ErrUnavailable after a CLAIM: the caller must not run the request. If its claim is granted after
// all, the grant is released in the background (commit.go).
func (n *Node) Begin(ctx context.Context, c *fsm.Command, wait time.Duration) (*fsm.Outcome, error) {
	if err := n.checkIntact(); err != nil {
		return nil, err
	}
	ctx, stop := n.committer.untilCutOff(ctx)
	defer stop()
	n.duplicates.dropEmpty(c)
	o, err := n.begin(ctx, c, wait)
	if c.Same != nil && err == nil {
		n.duplicates.note(c, o)
	}
	return o, err
}

func (n *Node) begin(ctx context.Context, c *fsm.Command, wait time.Duration) (*fsm.Outcome, error) {
	// If c may wait, it subscribes to its key before the first commit, so that it misses no change.
	var timeout <-chan time.Time
	var changed <-chan struct{}
	for ; ; c.RequestId = nil { // each try is a new request
		if err := n.ready.checkRemoved(); err != nil {
			return nil, err
		}
		o, known, err := n.local.decide(c)
		if o != nil || err != nil {
			return n.met.count(o), err
		}
		if err := n.checkQuota(ctx, c); err != nil {
			return nil, err
		}
		if wait > 0 && changed == nil {
			var stopWaiting func()
			timeout = time.After(wait)
			changed, stopWaiting = n.waiters.wait(c.Places()...) // the key, in each namespace that may have its record
			defer stopWaiting()
		}
		r, err := n.commitBegin(ctx, c, known)
		if err != nil {
			n.committer.abandon(c, err)
			return nil, err
		}
		if r.Outcome.Code == fsm.Code_REPLAY && r.Outcome.Record.Response == nil { // too large for an outcome
			if o, err := n.replay(ctx, c, r); o != nil || err != nil {
				return n.met.count(o), err
			}
			continue // the record is gone
		}
		if r.Outcome.Code != fsm.Code_IN_FLIGHT || wait <= 0 {
			return n.met.count(r.Outcome), nil
		}
		select {
		case <-changed:
			continue
		case <-timeout:
		case <-n.draining.Done():
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		o = r.Outcome // still IN_FLIGHT. The current time tells the client how long the claim still lasts
		return &fsm.Outcome{Code: o.Code, Record: o.Record, Time: max(o.Time, n.Now()), Former: o.Former}, nil
	}
}

// checkQuota returns ErrFull if the store is full and c needs a new key. Keys that have a record
// keep working.
func (n *Node) checkQuota(ctx context.Context, c *fsm.Command) error {
	if !n.quota.full.Load() {
		return nil
	}
	if err := n.ReadBarrier(ctx); err != nil { // the record may be in an entry that is not applied here yet
		return err
	}
	for _, place := range c.Places() { // usually one; its record may have an older namespace
		rec, err := n.Lookup(place.Namespace, place.Key)
		if err != nil {
			return fmt.Errorf("look up key: %w", err)
		}
		if rec != nil {
			return nil
		}
	}
	return ErrFull
}

// A node has at most three full log entries of new keys on their way: one to the leader, one in its queue, and one
// that is being committed. So a command weighs its size, but at most an entry, and at least so much that 2,048 fill
// the capacity. Package shed explains how the others wait.
const (
	newKeysCapacity = 3 * maxBatchBytes
	minKeyWeight    = newKeysCapacity / (2 * maxBatchCommands)
)

// commitBegin commits the command of Begin. known says whether this node has a record of its key. Only a new key waits
// in line: the claim of a known one may be the clean-up of a grant that got lost, and a CANCEL ends work.
func (n *Node) commitBegin(ctx context.Context, c *fsm.Command, known bool) (_ rpc.Result, err error) {
	if known || c.Kind == fsm.Kind_CANCEL {
		return n.committer.commit(ctx, c)
	}
	if c.Surface == fsm.Surface_SURFACE_GATEWAY { // package api has checked the others
		if err := n.CheckOverload(c, n.newKeys.AwaitTurn()); err != nil {
			return rpc.Result{}, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, n.cfg.RequestTimeout)
	defer cancel()
	keys := max(len(c.Creates), 1)
	ticket, err := n.newKeys.Enter(ctx, keys, max(min(c.SizeVT(), maxBatchBytes), keys*minKeyWeight))
	if _, refused := errors.AsType[*shed.Refusal](err); refused {
		return rpc.Result{}, err
	} else if err != nil {
		return rpc.Result{}, &unavailable{}
	}
	defer func() { n.newKeys.Leave(ticket, err == nil) }()
	return n.committer.commit(ctx, c)
}

// replay reads the response of r from this node's own state, as it is too large for an outcome.
// It returns nil if the record has expired or was forgotten since. Then c must begin again.
func (n *Node) replay(ctx context.Context, c *fsm.Command, r rpc.Result) (*fsm.Outcome, error) {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.RequestTimeout)
	defer cancel()
	if err := n.waiters.awaitEntry(ctx, r.Index); err != nil {
		return nil, &unavailable{cause: ErrBehind}
	}
	place := c.Place(r.Outcome)
	rec, err := n.Lookup(place.Namespace, place.Key)
	if err != nil {
		return nil, fmt.Errorf("look up response: %w", err)
	}
	if rec == nil || rec.Fence != r.Outcome.Record.GetFence() {
		return nil, nil
	}
	return &fsm.Outcome{Code: fsm.Code_REPLAY, Record: rec, Time: r.Outcome.Time, Former: r.Outcome.Former}, nil
}

// duplicates counts and logs purchases that a customer has sent again under another key, for example
// from a second tab. A claim names its purchase in Same, and the state machine compares it (fsm/same.go).
type duplicates struct {
	*process // log and met
	throttle loglimit.Throttle
}

func (d *duplicates) count(c *fsm.Command, result string) {
	route := ""
	if c.Surface == fsm.Surface_SURFACE_GATEWAY { // other clients could make up routes, each a new time series
		route = c.GetOrigin().GetRoute()
	}
	d.met.samePurchases.WithLabelValues(route, result).Inc()
}

// dropEmpty counts c if it asks for a check for duplicates but has nothing to compare. It removes
// that check from c, so a second call counts nothing.
func (d *duplicates) dropEmpty(c *fsm.Command) {
	if c.Same != nil && len(c.Same.Purchase) == 0 {
		d.count(c, "not-compared")
		c.Same = nil
	}
}

// note counts and logs c if it is a duplicate. The label result is "refused" if c was refused. If c was
// granted, it is "allowed" if the client asked for a second purchase, and otherwise "warned".
func (d *duplicates) note(c *fsm.Command, o *fsm.Outcome) {
	place := c.Place(o) // the key, with the namespace in which its record is
	earlier, result := o.Record.SameAs(place.Namespace), ""
	switch {
	case earlier == fsm.Key{}, o.Repeated, o.Record.GetAttempt() > 1: // no duplicate, or not the key's first grant
		return
	case o.Code == fsm.Code_SAME_REQUEST:
		result = "refused"
	case o.Code == fsm.Code_GRANTED && c.Same.Allow == earlier.Operation():
		result = "allowed"
	case o.Code == fsm.Code_GRANTED:
		result = "warned"
	default:
		return
	}
	d.count(c, result)
	if suppressed, ok := d.throttle.Allow(time.Now()); ok {
		d.log.Warn("a caller has sent the same purchase under another key", "result", result, "route", c.GetOrigin().GetRoute(),
			"namespace", place.LoggedNamespace(), "key", place.Hash(), "earlier_key", earlier.Hash(), "unlogged", suppressed)
	}
}
