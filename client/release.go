package client

import (
	"context"
	"crypto/rand"
	"errors"
	"math"
	"time"
)

// A claim that got no response may have been granted. Nothing runs under it, but when its lease expires,
// the key is blocked. So the client releases it in the background. The grant can also come after that
// release, so the client may recheck the key. With the middleware's defaults:
//
//	 0 s   the leader writes the claim to its log, and loses its quorum
//	10 s   the claim fails, and the release begins
//	25 s   the release fails. The client sends no more, as each try could be granted unseen too
//	40 s   the quorum returns, and the claim is granted. So is the claim of another request
//	41 s   the client has seen that write. It reads the key, finds it held, and releases it
//
// Even a successful release may need a recheck. It can overtake a try that the client has given up at a slow
// node, and that node then grants the key again.
//
// A consumer that retries only this key makes no other write. So its "in progress" counts as one (Client.writes).

const (
	// A recheck looks for a new write every recheckPause, and does so recheckRounds times: for 90 s.
	recheckPause, recheckRounds = 2 * time.Second, 45
	// lateGrantTime is how long a try that was given up counts as still on its way.
	lateGrantTime = 30 * time.Second
	// lateReleaseTime is how long the release of a recheck may take.
	lateReleaseTime = 30 * time.Second
	// atOnce is a count that Client.writes never has. A recheck with it waits for no write.
	atOnce = math.MaxUint64
)

// releaseLater releases the claim of t in the background. It tries for as long as the lease.
func (t *task) releaseLater() {
	old := *t                      // keeps the attempt id of that claim
	t.opts.AttemptID = rand.Text() // so that later claims of t are not released too
	t.c.engine.Go(func() {
		writes := old.c.writes.Load()
		err := old.releaseUnused(old.opts.Lease)
		if err != nil && !errors.Is(err, ErrInProgress) {
			old.log("claim may have been granted, and could not be released", err)
		}
		if e, ok := errors.AsType[*Error](err); ok && e.isOverload() {
			writes = atOnce // an overloaded cluster may grant this client nothing, but it serves reads
		}
		if undecided(err) || old.c.gaveUpLately() {
			old.otherFingerprints = nil // it would keep the request and its body in memory
			old.recheck(writes, recheckRounds)
		}
	})
}

// releaseUnused releases the claim. To learn its fence, it claims the key again with the same attempt
// id, which repeats the grant. It claims nothing after the release: that grant could get lost too.
func (t *task) releaseUnused(within time.Duration) error {
	ctx, cancel := context.WithTimeout(underLease(t.c.engine.Context), within)
	defer cancel()
	result, err := t.claimKey(ctx, t.opts.Wait)
	fence := ownFence(err)
	if err == nil && result.Claim != nil {
		fence = result.Claim.Fence
	}
	if fence == 0 {
		return err
	}
	return t.c.Release(ctx, t.key, fence)
}

// recheck calls releaseIfHeld once Client.writes differs from writes. It waits without a goroutine, so
// Shutdown does not wait for it, and ends it.
func (t *task) recheck(writes uint64, rounds int) {
	time.AfterFunc(recheckPause, func() {
		t.c.engine.Go(func() {
			latest := t.c.writes.Load()
			if again := latest == writes || t.releaseIfHeld(); again && rounds > 1 {
				t.recheck(latest, rounds-1)
			}
		})
	})
}

// releaseIfHeld releases the claim if it holds the key, and reports whether the key needs another recheck.
// It reads the key first. A claim would block a free key if the process exited before the release, and
// would take over another attempt that has OnLapse Retry.
func (t *task) releaseIfHeld() (again bool) {
	ctx, cancel := context.WithTimeout(t.c.engine.Context, t.c.nodeTimeout)
	defer cancel()
	record, err := t.c.Get(ctx, t.key, Linearizable)
	if err != nil || record.OnLapse != Block { // a completed record has no OnLapse
		return undecided(err)
	}
	err = t.releaseUnused(lateReleaseTime)
	return err == nil || undecided(err)
}

// gaveUpLately reports whether a node may still carry out a try that the client has given up.
func (c *Client) gaveUpLately() bool {
	at := c.gaveUpAt.Load()
	return at != nil && time.Since(*at) < lateGrantTime
}

// undecided reports whether a call has failed without a word from the cluster about its key.
func undecided(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && (e.worthRetrying() || e.isLocal())
}
