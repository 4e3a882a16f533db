package client

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/onced/onced/internal/rules"
)

// This file finds keys that were claimed by the client of release 0.1.0. A service may still run
// instances with it, and a retry can meet either of them. That client
//
//   - hashed Authorization exactly as it was sent: "bearer  t" and "Bearer t" were two callers,
//   - compared a multipart body by its bytes, including the boundary, which changes with each
//     retry.
//
// So a request whose Authorization has an unusual spelling claims two keys: first the one of 0.1.0,
// then its own. And if a key seems to belong to another request, it is claimed again with the
// fingerprint of 0.1.0.

// keysOf returns the namespace of a request, and the keys that it claims in the cluster: one, or
// two if its Authorization has an unusual spelling. It returns none if the request does not say
// whose key it is.
func (m *middleware) keysOf(r *http.Request, key string) (namespace string, keys []string) {
	u := withUsualAuthorization(r)
	namespace, err := m.cfg.Namespace(u)
	if u != r && (err != nil || namespace == "") { // the service's own Namespace may only know the original spelling
		u = r
		namespace, err = m.cfg.Namespace(r)
	}
	if err != nil || namespace == "" {
		return "", nil
	}
	if u != r {
		if former, err := m.cfg.Namespace(r); err == nil && former != "" && former != namespace {
			keys = append(keys, rules.MiddlewareKey(former, key))
		}
	}
	return namespace, append(keys, rules.MiddlewareKey(namespace, key))
}

// formerFingerprint is RequestFingerprint as it was in release 0.1.0.
func formerFingerprint(r *http.Request, body []byte) string {
	return fingerprintOf(r, mediaType(r.Header.Get("Content-Type")), body)
}

// claimKey claims one key. If it seems to belong to another request, claimKey also tries the other
// fingerprints.
func (t *task) claimKey(ctx context.Context, key string, wait time.Duration) (*ClaimResult, error) {
	opts := t.opts
	opts.Wait = wait
	if key != t.keys[len(t.keys)-1] { // the key of 0.1.0: only the other one is settled, and compared as a purchase
		opts.Route, opts.Same = "", nil
	}
	result, err := t.c.Claim(ctx, key, opts)
	// If our own earlier try was granted, and its lease expired before we got the answer, nothing has
	// run. Then release the key and claim it again, unless the release may still be on its way.
	if e, ok := errors.AsType[*Error](err); ok && e.ownFence != 0 {
		if err = t.c.Release(ctx, key, e.ownFence); !mayBeGranted(err) {
			result, err = t.c.Claim(ctx, key, opts)
		}
	}
	if errors.Is(err, ErrKeyReused) && t.otherFingerprints != nil {
		for _, other := range t.otherFingerprints() {
			if errors.Is(err, ErrKeyReused) && other != opts.Fingerprint {
				opts.Fingerprint = other
				result, err = t.c.Claim(ctx, key, opts)
			}
		}
	}
	return result, err
}

// workClaim returns the claim that the work gets. With two keys it has the fence of the last claim,
// which is the higher one, and the higher number of attempts.
func (t *task) workClaim() Claim {
	last := *t.claims[len(t.claims)-1]
	for _, c := range t.claims {
		last.Attempt, last.Repeated = max(last.Attempt, c.Attempt), last.Repeated || c.Repeated
	}
	return last
}
