package client

import (
	"context"
	"errors"
	"net/http"

	"github.com/onced/onced/internal/rules"
)

// This file is only for keys that the client of release 0.1.0 has claimed. A service may still run
// instances with that client, and a retry can meet either of them. It differs in two ways:
//
//   - It hashes Authorization as it was sent: "bearer  t" and "Bearer t" are two callers.
//   - It compares a multipart body by its bytes, including the boundary.

// twin is the key that release 0.1.0 uses for a request with an unusual spelling of Authorization.
// Such a request claims two keys, first the twin and then its own, so that old and new instances
// exclude each other. Both keys get the same outcome. For all other requests the twin is zero.
type twin struct {
	key   string
	claim *Claim // once both keys are granted
}

// twinOf returns the twin of a key. namespace is the caller for "Bearer t", and asSent for "bearer  t".
func twinOf(namespace, asSent, key string) twin {
	if asSent == "" || asSent == namespace {
		return twin{}
	}
	return twin{key: rules.MiddlewareKey(asSent, key)}
}

// twinOptions returns the options for the claim of a twin. Only the request's own key is settled in
// the background, and compared as a purchase.
func twinOptions(opts ClaimOptions) ClaimOptions {
	opts.Route, opts.Same = "", nil
	return opts
}

// claimWithTwin is claimKey for a key with a twin. If the key is not granted, it releases the twin.
func (t *task) claimWithTwin(ctx context.Context, key string, opts ClaimOptions) (*ClaimResult, error) {
	first, err := t.claimKey(ctx, t.twin.key, twinOptions(opts))
	if err != nil || first.Claim == nil {
		return first, err
	}
	opts.Wait = 0 // the wait was for the twin, whose lease now runs without being renewed
	result, err := t.claimKey(ctx, key, opts)
	if err == nil && result.Claim != nil {
		t.twin.claim = first.Claim
		result.Claim.Attempt = max(result.Claim.Attempt, first.Claim.Attempt)
		result.Claim.Repeated = result.Claim.Repeated || first.Claim.Repeated
		return result, nil
	}
	releaseErr := t.c.Release(ctx, t.twin.key, first.Claim.Fence)
	if releaseErr != nil && !mayBeGranted(err) { // if mayBeGranted, task.Claim calls releaseLater itself
		t.releaseLater()
	}
	return result, err
}

// eachClaim calls do with the claim of the twin, if there is one, and then with that of t.
func (t *task) eachClaim(do func(*Claim) error) error {
	if t.twin.claim == nil {
		return do(t.claim)
	}
	return errors.Join(do(t.twin.claim), do(t.claim))
}

// settleWithTwin is settleKey for a key with a twin. If one of the two is completed, the other gets
// its response, and Settle is not asked.
func (t *task) settleWithTwin(ctx context.Context) (err error) {
	var unknown []*Record  // of the two records, those with an unknown outcome
	var response *Response // that of a completed one
	for _, key := range []string{t.key, t.twin.key} {
		switch record, err := t.recordToSettle(ctx, key); {
		case err != nil:
			return err
		case record.State == Unknown:
			unknown = append(unknown, record)
		case record.State == Completed:
			response = record.Response
		}
	}
	if unknown == nil {
		return nil
	}
	meaning := rules.Final
	if response == nil {
		if meaning, response, err = t.askSettle(ctx, unknown[0]); err != nil {
			return err
		}
	}
	attempt := t.attemptOf(unknown[0]) // a task that commits under the fence of that record
	if len(unknown) > 1 {
		attempt.twin.claim = unknown[1].lastClaim() // both are unknown, so commit to both
	}
	return attempt.commitSettled(ctx, meaning, response)
}

// formerFingerprint returns the fingerprint that release 0.1.0 gives a request.
func (m *middleware) formerFingerprint(r *http.Request, body []byte) string {
	if m.cfg.Fingerprint != nil {
		return m.fingerprint(r, body)
	}
	return hashHex(fingerprintOf(r, mediaType(r.Header.Get("Content-Type")), body))
}
