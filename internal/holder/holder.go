// Package holder runs a request once. It is used by package client and by the gateway. Each gives
// it access to the cluster, as a Keys, and does the work itself: it calls a handler, or sends the
// request to a service.
//
// A request goes through these steps. The numbers are those of a lease of 15 s.
//
//  1. Engine.Claim claims the key. If another attempt holds it, Claim waits for as long as the client
//     allowed. If the request has already run, Claim returns the recorded response. If an earlier
//     attempt left its outcome unknown, Claim asks the service what became of it, and then claims
//     the key again.
//  2. The claim lasts for a lease. Hold renews that every 5 s while the work runs.
//  3. Commit records the response, releases the key, or records that the outcome is unknown. Only
//     then the client gets its response.
//  4. If the cluster has no majority at that moment, the client learns that the outcome is unknown,
//     and that it should retry. Commit goes on trying for 5 minutes. If it succeeds, retries get
//     the response.
package holder

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/onced/onced/internal/protocol"
)

const (
	// CommitFor is how long Commit goes on trying in the background.
	CommitFor   = 5 * time.Minute
	commitPause = time.Second
)

// Keys is access to the cluster for one request. It knows the key, the caller and the fingerprint.
type Keys interface {
	// Claim claims the key. It waits up to wait for another attempt. It returns the recorded
	// response, or nil if the claim was granted. After an error there is no claim, or it is being
	// released in the background.
	Claim(ctx context.Context, wait time.Duration) (*protocol.Response, error)
	// UnknownAttempt returns the attempt that left the outcome unknown, and whether the service can
	// say what became of it.
	UnknownAttempt(ctx context.Context) (UnknownAttempt, bool)
	// Lease returns the length of the lease, and how much of it is certainly left.
	Lease() (length, left time.Duration)
	// Renew extends the claim to a whole lease from now. The error is protocol.StaleFence if the claim
	// is lost.
	Renew(ctx context.Context) error
}

// queuedKeys are Keys whose calls may queue before they are sent. That time is no part of a lease.
type queuedKeys interface {
	// LeasedAt returns when the last successful renewal was sent.
	LeasedAt() time.Time
}

// Engine is the state that all requests of one client or gateway share.
type Engine struct {
	*Tasks // runs background work (Go) under Context, until Close
	// Uncertain reports whether a command that failed with err may have been committed all the
	// same, or may succeed if it is sent again.
	Uncertain func(err error) bool
	// Cause returns the error to report for a caller's context that has ended. Default: context.Cause.
	Cause func(context.Context) error

	pending atomic.Int64  // outcomes that Commit still tries to record
	slots   chan struct{} // a semaphore for checks to the service (settle.go)

	mu sync.Mutex
	// checks has the last check about each key: what became of its attempt? See settle.go.
	checks map[any]*check
}

// New returns an Engine that runs its background work as tasks. uncertain is Engine.Uncertain.
func New(tasks *Tasks, uncertain func(error) bool) *Engine {
	return &Engine{Tasks: tasks, Uncertain: uncertain, Cause: context.Cause, slots: make(chan struct{}, checksAtOnce), checks: map[any]*check{}}
}

// Claim claims a key. It returns the recorded response, or nil if the claim was granted. If another
// attempt holds the key, Claim waits for it for up to wait. If an attempt has left its outcome
// unknown, Claim waits for up to settleWait for the service to say what became of it.
func (e *Engine) Claim(ctx context.Context, k Keys, wait, settleWait time.Duration) (*protocol.Response, error) {
	startedAt := time.Now()
	for first := true; ; first = false {
		response, err := k.Claim(ctx, max(0, wait-time.Since(startedAt)))
		if !errors.Is(err, protocol.OutcomeUnknown) {
			return response, err
		}
		attempt, ok := k.UnknownAttempt(ctx)
		if !ok {
			return nil, err
		}
		attempt.PastDeadline = attempt.PastDeadline && first // k may let Await take longer than settleWait, but only once
		// Await asks the service (settle.go). If that settles the outcome, claim again.
		if _, unsettled := e.Await(ctx, attempt, startedAt.Add(settleWait)); unsettled != nil {
			return nil, fmt.Errorf("%w: %w", err, unsettled)
		}
	}
}

// Pending returns how many outcomes are not recorded yet.
func (e *Engine) Pending() int64 { return e.pending.Load() }

// Commit calls send, which records the outcome of a claim, and returns its result. If the result is
// uncertain, Commit repeats send in the background, for up to 5 minutes or until Close. If the
// outcome is still not recorded then, it calls failed.
func Commit[T any](ctx context.Context, e *Engine, send func(context.Context) (T, error), failed func(error)) (T, error) {
	committed, err := send(ctx)
	if err != nil && e.Uncertain(err) {
		e.pending.Add(1)
		retry := func() {
			defer e.pending.Add(-1)
			ctx, cancel := context.WithTimeout(e.Context, CommitFor)
			defer cancel()
			err := err // a copy, as the caller still reads the other one
			for err != nil && e.Uncertain(err) && ctx.Err() == nil {
				Sleep(ctx, commitPause)
				_, err = send(ctx)
			}
			if err != nil && !errors.Is(err, protocol.StaleFence) { // StaleFence: the key was settled meanwhile
				failed(err)
			}
		}
		if !e.Go(retry) { // after Close, retry sends nothing, and only calls failed
			retry()
		}
	}
	return committed, err
}

// ErrLeaseExpired says that a lease expired because no node could renew it.
var ErrLeaseExpired = errors.New("the lease of the claim expired: no node has renewed it in time")

// Hold renews the lease until end is called: a lease of 15 s every 5 s, a third of its
// length. end cancels a renewal in flight, and waits until it has returned. If the claim is lost
// before that, Hold calls lost: with ErrLeaseExpired once the lease has expired, and with
// StaleFence once a node says that the claim no longer stands.
//
// A grant may arrive so late that its lease has expired and another attempt runs. So if more than a
// third of the lease may have passed since the claim, Hold renews it before it returns. If that
// fails, the work must not begin.
func Hold(ctx context.Context, k Keys, lost func(error)) (end func(), err error) {
	length, left := k.Lease()
	l := &lease{keys: k, length: length, expiresAt: time.Now().Add(left)}
	if left < length*2/3 {
		if err := l.renew(ctx); err != nil {
			return nil, err
		}
	}
	held, cancel := context.WithCancel(context.WithoutCancel(ctx)) // renewals outlive the caller's ctx
	ended := make(chan struct{})
	// The first renewal is due when 10 s of 15 s are left. Most work ends before, and needs no goroutine.
	renewals := time.AfterFunc(time.Until(l.expiresAt)-length*2/3, func() {
		defer close(ended)
		l.keep(held, lost)
	})
	return func() {
		cancel()
		if renewals.Stop() { // the renewals never began
			close(ended)
		}
		<-ended
	}, nil
}

type lease struct {
	keys      Keys
	length    time.Duration
	expiresAt time.Time
}

func (l *lease) renew(ctx context.Context) error {
	sentAt := time.Now()
	ctx, cancel := context.WithTimeout(ctx, l.length)
	defer cancel()
	err := l.keys.Renew(ctx)
	if err == nil {
		if k, ok := l.keys.(queuedKeys); ok {
			sentAt = k.LeasedAt()
		}
		l.expiresAt = sentAt.Add(l.length)
	}
	return err
}

// keep renews the lease now, and then after each third of its length, until ctx ends.
func (l *lease) keep(ctx context.Context, lost func(error)) {
	expiry := time.AfterFunc(time.Until(l.expiresAt), func() { lost(ErrLeaseExpired) })
	defer expiry.Stop()
	for next := time.Now(); Sleep(ctx, time.Until(next)); {
		next = time.Now().Add(l.length / 3) // the next renewal is due even if this one takes long
		switch err := l.renew(ctx); {
		case err == nil:
			expiry.Reset(time.Until(l.expiresAt))
		case errors.Is(err, protocol.StaleFence):
			lost(err)
			return
		}
	}
}
