// Package respond turns outcomes and errors into HTTP, for the API and the gateway: the error responses, and
// the replay of recorded responses. Anything that package client also needs is in package protocol.
package respond

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/shed"
)

// ErrGatewayRefused says that the nodes respond to a gateway with 401 or 403. Such an error also matches
// cluster.ErrUnavailable, as the client can only retry.
var ErrGatewayRefused = errors.New("the nodes refuse this gateway")

const tryElsewhere = ": send the same request again, to another node or later"

// ProblemOf returns the problem to respond with after err. For an unknown error that is Internal.
func ProblemOf(err error) *protocol.Problem {
	if refusal, ok := errors.AsType[*shed.Refusal](err); ok {
		p := protocol.Overloaded.With(refusal.Error() + ": this try has stored or claimed nothing, but an earlier one may have. Wait for as long as Retry-After says, and send the same request again, with the same key")
		p.RetryAfter = int64(refusal.RetryAfter / time.Second)
		return p
	}
	switch p, ok := errors.AsType[*protocol.Problem](err); {
	case ok:
		return p
	case errors.Is(err, ErrGatewayRefused):
		return protocol.Unavailable.With("the cluster refuses this gateway, usually because of the gateway's own token, and the gateway's log has the cause: send the same request again, with the same key")
	case errors.Is(err, cluster.ErrRemoved):
		return protocol.Unavailable.With(cluster.ErrRemoved.Error())
	case errors.Is(err, cluster.ErrDamaged):
		return protocol.Unavailable.With(cluster.ErrDamaged.Error())
	case errors.Is(err, cluster.ErrOldRelease):
		return protocol.Unavailable.With(cluster.ErrOldRelease.Error())
	case errors.As(err, new(*cluster.NotFormedError)): // without its reason, which is not for a gateway's clients
		return protocol.Unavailable.With("this node belongs to no cluster yet" + tryElsewhere)
	case errors.Is(err, cluster.ErrBehind):
		return protocol.Unavailable.With(cluster.ErrBehind.Error() + tryElsewhere)
	case errors.Is(err, cluster.ErrLoading):
		return protocol.Unavailable.With(cluster.ErrLoading.Error() + tryElsewhere)
	case errors.Is(err, cluster.ErrUnavailable), errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return protocol.Unavailable
	case errors.Is(err, cluster.ErrIndexing):
		return protocol.Unavailable.With(err.Error() + ". Send the same request again later")
	case errors.Is(err, cluster.ErrFull):
		return protocol.QuotaExceeded
	case errors.Is(err, cluster.ErrUnknownNode):
		return protocol.NotFound.With("no node of the cluster has this id")
	case errors.Is(err, cluster.ErrInvalidNode):
		return protocol.BadRequest.With(err.Error())
	case errors.Is(err, cluster.ErrConflict):
		return protocol.Conflict.With(err.Error())
	}
	return protocol.Internal
}

// ProblemOfOutcome returns the error for an outcome that is no success.
func ProblemOfOutcome(o *fsm.Outcome) error {
	switch o.Code {
	case fsm.Code_IN_FLIGHT:
		p := *protocol.InProgress
		p.RetryAfter = retryAfter(o.Record, o.Time)
		return &p
	case fsm.Code_REPLAY: // only a CANCEL gets here: the request has completed. For a claim, this is a success
		return protocol.CompletedWith(int(o.Record.GetResponse().GetStatus()))
	case fsm.Code_CREDENTIAL_CHANGED: // the caller has sent this key before, with another token (fsm/subject.go)
		// o.Record, if any, has the state of that request. A retry helps only while its outcome is open.
		// A released key is UNKNOWN too, but the service is no longer asked about it (fsm/mayberan.go).
		mayBeSettled := o.Record.GetState() == fsm.State_UNKNOWN && !o.Record.Released
		if o.Record.GetState() == fsm.State_CLAIMED || mayBeSettled {
			return protocol.CredentialChanged.WithRetry("the request may have run under an earlier token, and its outcome is not known yet: do not use a new key, but send the same request again later")
		}
		return protocol.CredentialChanged
	case fsm.Code_KEY_REUSED:
		return protocol.KeyReused
	case fsm.Code_OUTCOME_UNKNOWN:
		if o.RestoredFence != 0 { // the record may have been lost when a backup was restored
			return protocol.LostInRestore
		}
		return protocol.OutcomeUnknown
	case fsm.Code_STALE_FENCE:
		return protocol.StaleFence
	case fsm.Code_NOT_FOUND:
		return protocol.KeyUnknown
	case fsm.Code_TOO_LATE, fsm.Code_NOT_BOUND: // the command expired, or the cluster is still forming: it had no effect
		return protocol.Unavailable
	case fsm.Code_REFUSED:
		return protocol.BadRequest.With(o.Reason)
	}
	return fmt.Errorf("outcome %v has no response", o.Code)
}

// retryAfter returns how many seconds a client should wait before it asks again about a claim in
// flight. That is as long as the claim has run so far: at least 1 s, and at most the rest of its
// lease. So a client that keeps asking about a first attempt does so 1, 2, 4 and 8 s after it began.
func retryAfter(r *fsm.Record, now int64) int64 {
	startedAt := r.GetCreatedAt()
	if r.GetAttempt() > 1 {
		// CreatedAt is when the first attempt began. When this one began is not stored, so take its
		// last renewal.
		startedAt = r.GetLeaseExpiresAt() - r.GetLease()
	}
	left := (r.GetLeaseExpiresAt() - now + 999) / 1000
	return max(1, min((now-startedAt)/1000, left))
}

// ProblemOfCreate is ProblemOfOutcome for a CREATE.
func ProblemOfCreate(o *fsm.Outcome) error {
	if o.Code == fsm.Code_KEY_REUSED {
		return createKeyReused
	}
	return ProblemOfOutcome(o)
}

// createKeyReused is KeyReused for POST /create, where a retry under a new key stores a second resource.
// It names both causes, as the state machine does not report which one applies.
var createKeyReused = protocol.KeyReused.With("another request was sent under this key. Use a new key only for a new request. If this is a retry, send the original data, " +
	"or, if that changes with each try, the same fingerprint from the first request on. If this create runs behind a gateway or inside once, their claim holds the key: give the create's key a prefix")

// ProblemOfClaim is ProblemOfOutcome for a CLAIM of the Key API.
func ProblemOfClaim(c *fsm.Command, o *fsm.Outcome) error {
	switch o.Code {
	case fsm.Code_OUTCOME_UNKNOWN:
		return outcomeUnknown(c, o.Record)
	case fsm.Code_KEY_REUSED:
		return claimKeyReused
	}
	return ProblemOfOutcome(o)
}

// claimKeyReused is KeyReused for the Key API, where a retry under a new key runs the work again.
var claimKeyReused = protocol.KeyReused.With("another request was sent under this key: use a new key for a new request, but never for a retry, which must send the original fingerprint. " +
	`If a create or a gateway has used this key, give the claim's key a fixed prefix, such as "mail:"`)

// outcomeUnknown returns the error for a claim of a key whose outcome is unknown. Its optional fields:
//
//	lapsed_at   when the lease expired. The holder may still be working, and may record its response
//	fence       only for the holder (same attempt id). If its grant got lost, it needs this to release the key
func outcomeUnknown(c *fsm.Command, r *fsm.Record) error {
	p := protocol.OutcomeUnknown
	if !r.Failed { // the holder did not call fail, so its lease expired
		at, _ := status.Stamp(r.UnknownSince()).MarshalJSON() // which never fails
		p = p.WithField("lapsed_at", at)
	}
	if c.AttemptId != "" && c.AttemptId == r.AttemptId {
		p = p.WithField("fence", strconv.AppendUint(nil, r.Fence, 10))
	}
	return p
}

// ProblemOfCancel is ProblemOfOutcome for a CANCEL: its texts are for a client that cancels a key.
func ProblemOfCancel(o *fsm.Outcome) error {
	err := ProblemOfOutcome(o)
	if o.Code == fsm.Code_OUTCOME_UNKNOWN && o.Record != nil && o.Record.OnLapse == fsm.OnLapse_RETRY { // a retry is not blocked
		return protocol.OutcomeUnknown.With("an earlier attempt may have taken effect: nothing was cancelled. Send the request again to get its response")
	}
	if p, ok := errors.AsType[*protocol.Problem](err); ok {
		return p.ForCancellation()
	}
	return err
}

// ProblemOfChange is ProblemOfOutcome for an operator's command, which is refused for the state that it
// meets, and not for its form.
func ProblemOfChange(o *fsm.Outcome) error {
	if o.Code == fsm.Code_REFUSED {
		return protocol.Conflict.With(o.Reason)
	}
	return ProblemOfOutcome(o)
}
