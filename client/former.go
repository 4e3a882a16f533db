package client

import (
	"context"
	"errors"
	"net/http"
	"slices"

	"github.com/onced/onced/internal/protocol"
)

// This file finds the records that the middleware of release 0.1.0 stored, so that their retries do
// not run again. It only reads them. That release differs in two ways:
//
//   - It hashed Authorization as it was sent, so "bearer  t" has another key than "Bearer t".
//   - It compared a multipart body by its bytes, including the boundary.

// formerKeyOf returns the key of release 0.1.0, or "" if it is today's. namespace is the caller for
// "Bearer t", and asSent for "bearer  t".
func formerKeyOf(namespace, asSent, key string) string {
	if asSent == "" || asSent == namespace {
		return ""
	}
	return protocol.MiddlewareKey(asSent, key)
}

// formerFingerprint returns the fingerprint that release 0.1.0 gave a request.
func (m *middleware) formerFingerprint(r *http.Request, body []byte) string {
	if m.cfg.Fingerprint != nil {
		return m.fingerprint(r, body)
	}
	return hashHex(fingerprintOf(r, mediaType(r.Header.Get("Content-Type")), body))
}

// formerRecord returns the record under t.formerKey, or nil if there is none that counts.
//
// Releases 0.2.0 to 0.5.0 claim both keys. Until such a record is completed it has a Method, and the
// one under today's key counts instead: only that one is settled.
func (t *task) formerRecord(ctx context.Context) (*Record, error) {
	if t.formerKey == "" {
		return nil, nil
	}
	record, err := t.c.Get(ctx, t.formerKey, Linearizable)
	if errors.Is(err, ErrKeyUnknown) || err == nil && record.Method != "" {
		return nil, nil
	}
	if err == nil && record.Response == nil {
		t.settle = nil // release 0.1.0 had no Settle, so Settle knows nothing of this attempt
	}
	return record, err
}

// replayFormer returns what a claim of t.formerKey would get, or nil and nil if the request may run.
func (t *task) replayFormer(ctx context.Context) (*protocol.Answer, error) {
	record, err := t.formerRecord(ctx)
	switch {
	case record == nil:
		return nil, err
	case record.State != Cancelled && record.Fingerprint != t.opts.Fingerprint && !slices.Contains(t.otherFingerprints(), record.Fingerprint):
		return nil, newError(ErrKeyReused, protocol.KeyReused.Title)
	case record.Response != nil:
		return t.c.replayOf(record), nil
	case record.State == Claimed:
		return nil, newError(ErrInProgress, protocol.InProgress.Title)
	case record.OnLapse == Block:
		return nil, newError(ErrOutcomeUnknown, protocol.OutcomeUnknown.Title)
	}
	return nil, nil
}
