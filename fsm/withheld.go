package fsm

import (
	"fmt"
	"time"
)

// A request is withheld if onced responds to it without running it: its key was cancelled, or it is a
// duplicate of one under another key (same.go). Its record is completed, with a 409 of onced's own.

// cancel records a 409 for a key, so that its request cannot run until the ttl ends. It does so only if
// the request has not begun. Even a request without a record may have: under an earlier access token of
// its caller (subject.go), or before a restore lost its record (lostInRestore).
//
// The record of a refused duplicate (AS_SAME) counts as missing, and is replaced. Otherwise a late
// retry that allows the second purchase (Same.Allow) would still run the request.
func (t *transaction) cancel(s slot, c *Command) (*Outcome, error) {
	if o, err := t.anyUnderOtherToken(s, c); o != nil || err != nil {
		return o, err
	}
	switch {
	case (s.rec == nil || s.rec.Withheld == Withheld_AS_SAME) && t.lostInRestore(c):
		return &Outcome{Code: Code_OUTCOME_UNKNOWN, RestoredFence: t.meta.Fence}, nil
	case s.rec == nil, s.rec.Withheld != Withheld_NOT_WITHHELD:
		until := s.rec.GetExpiresAt() // an earlier cancellation was promised to last that long
		s.rec = t.completedRecord(c, cancelledResponse())
		s.rec.Withheld = Withheld_AS_CANCELLED
		s.rec.ExpiresAt = max(s.rec.ExpiresAt, until)
		return &Outcome{Code: Code_OK, Record: s.rec}, t.save(s)
	case s.rec.State == State_COMPLETED:
		s.rec.Response = &Response{Status: s.rec.Response.GetStatus()} // all that the caller is shown
		return &Outcome{Code: Code_REPLAY, Record: s.rec}, nil
	case s.rec.inFlight(t.meta.Time):
		return &Outcome{Code: Code_IN_FLIGHT, Record: s.rec}, nil
	}
	return t.reportUnknown(s)
}

// After a restore, a missing record proves nothing for one ttl. The lost request may have had a longer
// ttl than the cancellation. So the doubt lasts at least restoreDoubt: 24 h, the default ttl, in ms.
const restoreDoubt = 24 * 60 * 60 * 1000

// lostInRestore reports whether the request that c cancels may have run, and lost its record in a
// restore. For example:
//
//	12:00  a backup is taken
//	12:20  k is charged, and its response is lost
//	12:40  the cluster is restored from the backup. It has no record of k
//	12:41  CANCEL of k returns OUTCOME_UNKNOWN, with the cluster's fence
//
// The sender then asks the service for the outcome, with that fence. If the service has not run k, it
// refuses attempts up to that fence from now on. A second CANCEL names the fence, and succeeds.
// It must name a recent fence of the restored cluster: only those are certainly above that of the lost
// attempt (skipFences). Below CallerLevel (level.go), lostInRestore always returns false.
func (t *transaction) lostInRestore(c *Command) bool {
	restoredAt := t.meta.RestoredAt()
	if t.meta.FeatureLevel < CallerLevel || restoredAt == 0 || t.meta.Time >= restoredAt+max(restoreDoubt, c.Ttl) {
		return false
	}
	namesRecentFence := c.Fence <= t.meta.Fence && t.meta.Fence <= c.Fence+recentFences
	return !namesRecentFence
}

// recentFences is how many fences the cluster may grant while the service is asked. At 10,000
// new keys a second, that is 100 s.
const recentFences = 1 << 20

// Shown returns the state in which users see x.
func (x *Record) Shown() State {
	if x.GetWithheld() == Withheld_AS_CANCELLED {
		return State_CANCELLED
	}
	return x.GetState()
}

// sameResponse is the response to a request that is refused because of an earlier one.
func sameResponse(earlier *Held) *Response {
	operation := earlier.Key.Operation()
	detail := "the caller has made the same purchase under another key, and that request " + stateAtRefusal[earlier.Record.State] + " when this one came. To make a second one, send this request again with the same key and the header Onced-Allow-Same: " + operation
	return refusal("same-request", "The same purchase was made under another key", detail,
		fmt.Sprintf(`,"operation":"%s","state":"%s","created_at":"%s"`, operation, stateNames[earlier.Record.State],
			time.UnixMilli(earlier.Record.CreatedAt).UTC().Format("2006-01-02T15:04:05.000Z"))+errorField("same-request", detail))
}

// stateAtRefusal describes the earlier request in a refusal. It is in the past tense, as the
// refusal is recorded and replayed later.
var stateAtRefusal = map[State]string{State_CLAIMED: "was still running", State_COMPLETED: "had its answer", State_UNKNOWN: "had an unknown outcome"}

var stateNames = map[State]string{State_CLAIMED: "claimed", State_COMPLETED: "completed", State_UNKNOWN: "unknown"}

// cancelledResponse is the response to every request with a cancelled key.
func cancelledResponse() *Response {
	const detail = "the key was cancelled before its request ran: the request has had no effect, and never will. Use a new key for a new request"
	return refusal("cancelled", "The request was cancelled", detail, errorField("cancelled", detail))
}

// errorField returns the JSON field "error", by which payment libraries recognise a refusal.
func errorField(code, detail string) string {
	return fmt.Sprintf(`,"error":{"type":"idempotency_error","code":"%s","message":"%s"}`, code, detail)
}

// refusal returns a 409 to record as the response. Each node builds it when it applies the command,
// so its bytes must never change between releases. fields has more JSON fields, each after a comma.
func refusal(code, title, detail, fields string) *Response {
	body := fmt.Sprintf(`{"type":"urn:onced:%s","title":"%s","status":409,"detail":"%s","retryable":false%s}`, code, title, detail, fields)
	return NewResponse(409, []*Header{{Name: "Content-Type", Value: "application/problem+json"}}, []byte(body))
}
