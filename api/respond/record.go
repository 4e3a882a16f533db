// This file turns the outcome of a command on a key into HTTP: a recorded response into the answer
// to a retry, and everything else into a problem, such as 409 with Retry-After.

package respond

import (
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/jsonbody"
	"github.com/onced/onced/internal/protocol"
)

// ResponseOf returns the answer to a request from the response in o's record. If the body was too
// large to keep, the answer has Dropped set, and the digest of the response if the record has one.
// After a replay, the record shares a large body with the answer (shared.go).
func ResponseOf(o *fsm.Outcome) (*protocol.Response, error) {
	response := o.Record.GetResponse()
	a := Retention(o)
	a.Status, a.Header, a.Dropped = int(response.GetStatus()), make(http.Header, len(response.GetHeaders())), response.GetBodyDropped()
	for _, kept := range response.GetHeaders() {
		a.Header[kept.Name] = append(a.Header[kept.Name], kept.Value)
	}
	if a.Dropped {
		a.Digest = hex.EncodeToString(response.GetDigest())
		return a, nil
	}
	var err error
	if a.Body, err = plainShared(response); err != nil {
		return nil, fmt.Errorf("read recorded response: %w", err)
	}
	if a.Replayed && len(a.Body) > jsonbody.SmallBody { // the caller may keep the record, which would hold a copy of its own
		response.Body, response.Encoding = a.Body, fsm.BodyEncoding_IDENTITY
	}
	return a, nil
}

// ForResponse returns only those fields of r that ResponseOf reads. A gateway needs no others for a replay.
func ForResponse(r *fsm.Record) *fsm.Record {
	return &fsm.Record{ExpiresAt: r.ExpiresAt, Response: r.Response}
}

// Retention returns an Answer that only says how long o's record is still kept, and whether it is a replay.
func Retention(o *fsm.Outcome) *protocol.Response {
	return &protocol.Response{Left: o.Record.Remaining(o.Time), Replayed: o.Code == fsm.Code_REPLAY}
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
