package client

import (
	"context"
	"crypto/rand"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/onced/onced/internal/engine"
	"github.com/onced/onced/internal/rules"
)

// work is a function that runs under a claim.
type work func(context.Context, Claim) (*Response, error)

// task is work that must run once: a call of [Do], or a request behind [Middleware]. It implements
// engine.Keys, through which package engine claims its keys and renews the claims.
type task struct {
	c *Client
	// keys are the keys to claim in the cluster. Usually there is one. There are two if release
	// 0.1.0 would have used another one (former.go).
	keys []string
	opts ClaimOptions
	// otherFingerprints returns further fingerprints that the key may have been claimed with. It is nil if
	// there are none.
	otherFingerprints func() []string
	// settle is Settle of the configuration, or nil. It finds out what became of an earlier attempt
	// with an unknown outcome.
	settle work
	// answers says what the responses of settle mean. It is nil for [Do], whose responses are all
	// final.
	answers *rules.Answers
	// finish is engine.UnknownAttempt.Finish.
	finish bool
	// limit is how long a claim may take, not counting waits. 0: until the context ends.
	limit time.Duration
	log   func(message string, err error)

	// claims are the granted claims, in the order of keys. claimedAt is when we asked for them.
	claims    []*Claim
	claimedAt time.Time
	// sameAs is the earlier request for the same purchase, if the recorded answer has one.
	sameAs *SameRequest
	// doubt: the work may have been done, even if the key is released.
	doubt bool
}

// Claim implements engine.Keys. If one of two keys is not granted, Claim releases the other.
func (t *task) Claim(ctx context.Context, wait time.Duration) (*rules.Answer, error) {
	t.claimedAt = time.Now()
	if t.limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, t.limit+wait)
		defer cancel()
	}
	for _, key := range t.keys {
		result, err := t.claimKey(ctx, key, wait)
		if err == nil && result.Claim != nil {
			t.claims, wait = append(t.claims, result.Claim), 0 // wait only for the first key
			continue
		}
		t.claims = slices.DeleteFunc(t.claims, func(c *Claim) bool { return t.c.Release(ctx, c.Key, c.Fence) == nil })
		if len(t.claims) > 0 || mayBeGranted(err) {
			t.releaseLost()
		}
		if err != nil {
			return nil, err
		}
		t.sameAs = result.Record.SameAs
		return result.answer(), nil
	}
	return nil, nil
}

// releaseLost releases claims that we may still hold: the answer to a claim was lost, or a release
// failed. Nothing runs under them, but when their lease expires, the key is blocked. To learn their
// fences, releaseLost claims the keys again with the same attempt id, which repeats the grants. It
// works in the background, and retries each call until the lease has expired.
func (t *task) releaseLost() {
	lost := *t
	t.claims, t.opts.AttemptID = nil, rand.Text() // otherwise releaseLost would also release what t claims from now on
	t.c.engine.Go(func() {
		ctx, cancel := context.WithTimeout(t.c.engine.Context, lost.opts.Lease)
		defer cancel()
		for _, key := range slices.Backward(lost.keys) { // the last key first: when a retry gets the first one, the second is free too
			result, err := lost.claimKey(ctx, key, 0)
			if err == nil && result.Claim != nil {
				err = lost.c.Release(ctx, key, result.Claim.Fence)
			}
			if err != nil && !errors.Is(err, ErrInProgress) {
				lost.log("claim may have been granted, and could not be released", err)
			}
		}
	})
}

// hold renews the claims until stopRenewing is called. If they are lost before that, it calls
// lapse. If hold fails, it has released them, and the work must not begin.
func (t *task) hold(ctx context.Context, lapse func(error)) (stopRenewing func(), err error) {
	stop, err := engine.Hold(ctx, t, lapse)
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), t.opts.Lease)
		defer cancel()
		_, _ = t.commit(ctx, rules.NothingDone, nil) // if this fails, the lease expires
		// The outcome is not ambiguous: nothing has run.
		return nil, unanswered("the claim was lost before the work began", err, false)
	}
	unmark, _ := t.c.markBusy(t.workKey()) // Settle is not asked about work that runs in this process
	return sync.OnceFunc(func() { stop(); unmark() }), nil
}

// workKey returns the key that the work and Settle get. Of two keys it is the last one.
func (t *task) workKey() string { return t.keys[len(t.keys)-1] }

// Lease implements engine.Keys. If the answer to a claim was lost, the retry is answered with the
// same grant (Repeated). That may be old, and its lease expired. So Lease reports that 0 is left,
// and engine.Hold renews the claim before the work begins.
func (t *task) Lease() (length, left time.Duration) {
	if t.workClaim().Repeated {
		return t.opts.Lease, 0
	}
	return t.opts.Lease, t.opts.Lease - time.Since(t.claimedAt)
}

// Renew implements engine.Keys.
func (t *task) Renew(ctx context.Context) error {
	return t.each(func(c *Claim) error {
		_, err := t.c.Renew(ctx, c.Key, c.Fence, t.opts.Lease)
		return err
	})
}

// each calls do for every claim.
func (t *task) each(do func(*Claim) error) error {
	var errs []error
	for _, c := range t.claims {
		errs = append(errs, do(c))
	}
	return errors.Join(errs...)
}

// commit records the outcome, and returns how long the record is kept. Final records the response,
// Again releases the key, and Unclear records that the outcome is unknown. If the cluster refuses
// the response, commit records only its status.
func (t *task) commit(ctx context.Context, how rules.Meaning, response *Response) (kept time.Duration, err error) {
	return engine.Commit(ctx, t.c.engine, func(ctx context.Context) (kept time.Duration, err error) {
		err = t.each(func(c *Claim) error {
			switch how {
			case rules.NothingDone:
				return t.c.release(ctx, c.Key, c.Fence, t.doubt)
			case rules.Unknown:
				_, err := t.c.Fail(ctx, c.Key, c.Fence)
				return err
			}
			record, err := t.c.Complete(ctx, c.Key, c.Fence, response)
			if errors.Is(err, ErrTooLarge) || errors.Is(err, ErrBadRequest) && response.Status >= http.StatusOK {
				t.log("response is recorded without its body", err)
				record, err = t.c.Complete(ctx, c.Key, c.Fence, notKept(response.Status))
			}
			if err == nil {
				kept = record.ExpiresAt.Sub(record.CompletedAt)
			}
			return err
		})
		return kept, err
	}, func(err error) { t.log("an outcome could not be recorded: the key stays unknown", err) })
}
