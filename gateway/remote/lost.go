// This file releases claims that the cluster may have granted although no response came. Otherwise
// they would block their keys, although nothing runs.

package remote

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/onced/onced/fsm"
)

const (
	// releasesAtOnce limits the lost claims that are looked up at a time. Without a quorum every new key
	// adds one, whose read waits at a node for 10 s. At 50 new keys a second they would soon reach the
	// node's limit of 4,096 requests in flight, and it would refuse replays.
	releasesAtOnce = 64
	// A release that fails is repeated after releasePause, until it has failed maxFailures times: for at
	// least 5 minutes. Failures count only while a node is healthy, so a release outlasts any outage.
	releasePause, maxFailures = time.Second, 300
	// lastTryTimeout is how long the last try of all releases may delay Close.
	lastTryTimeout = time.Second
	// maxLost limits a list of lost claims, and so its memory (about 4 MiB) and the reads after an outage.
	// An outage that fails 400 claims a second reaches it after 50 s. From then on, the middle of
	// the list is forgotten. Only a leader grants claims, so those that matter are from the outage's first
	// and last seconds. For the same reason, the list is worked off from both ends.
	maxLost = 20_000
)

// lostClaim is all that is kept of a claim that got no response.
type lostClaim struct {
	places   []fsm.Key // the key in each possible namespace
	attempt  string
	notAfter int64  // a copy that is on its way to the leader can be granted until this cluster time
	inUse    uint64 // the fence of a grant that did arrive, from another node, or 0. That one is not released
	failures int
}

// lostClaims are the lost claims that are not being looked up right now, oldest first.
type lostClaims struct {
	added chan struct{} // buffer of 1: releaseLost wakes keepReleasing

	mu    sync.Mutex
	due   []*lostClaim // to look up as soon as possible
	later []*lostClaim // to look up again after their notAfter
}

// releaseLost releases the claim m in the background, unless its grant has the fence inUse. The key is
// read at once, since the client may retry soon, and again after m.NotAfter.
func (c *Cluster) releaseLost(m *fsm.Command, inUse uint64) {
	c.lost.add(&c.lost.due, &lostClaim{places: m.Places(), attempt: m.AttemptId, notAfter: m.NotAfter, inUse: inUse})
	signal(c.lost.added)
}

// keepReleasing releases lost claims until Close is called. Then it gives the rest a last try.
func (c *Cluster) keepReleasing() {
	var releases errgroup.Group
	releases.SetLimit(releasesAtOnce)
	newest := false
	for ticks := time.Tick(releasePause); c.Context.Err() == nil; {
		newest = !newest && c.hasHealthyNode() // in an outage, the read would fail and move it to the front
		if l := c.lost.next(newest); l != nil {
			releases.Go(func() error { c.release(c.Context, l); return nil })
			signal(c.lost.added) // more may be due
		}
		select {
		case <-c.lost.added:
		case <-ticks:
			c.lost.makeDue(c.Now())
		case <-c.Context.Done():
		}
	}
	_ = releases.Wait() // they return no error

	ctx, cancel := context.WithTimeout(context.Background(), lastTryTimeout)
	defer cancel()
	c.lost.makeDue(math.MaxInt64)
	for l := c.lost.next(false); l != nil && ctx.Err() == nil; l = c.lost.next(false) {
		releases.Go(func() error { c.release(ctx, l); return nil })
	}
	_ = releases.Wait()
}

// release reads each place of l once, and releases its grant. It keeps l for later if that fails, or
// if a grant can still follow.
func (c *Cluster) release(ctx context.Context, l *lostClaim) {
	again := false
	for _, place := range l.places {
		o, err := c.Propose(ctx, &fsm.Command{Kind: fsm.Kind_READ, Namespace: place.Namespace, Key: place.Key})
		rec := o.GetRecord()
		grantedToUs := err == nil && rec.GetAttemptId() == l.attempt
		if grantedToUs && rec.GetFence() != l.inUse && rec.GetState() != fsm.State_COMPLETED {
			_, err = c.Propose(ctx, &fsm.Command{Kind: fsm.Kind_RELEASE, Namespace: place.Namespace, Key: place.Key, Fence: rec.Fence})
		}
		again = again || err != nil || o.Time <= l.notAfter
	}
	if again && c.hasHealthyNode() {
		l.failures++
	}
	if again && l.failures < maxFailures {
		c.lost.add(&c.lost.later, l)
	}
}

// add appends l to list, which is q.due or q.later.
func (q *lostClaims) add(list *[]*lostClaim, l *lostClaim) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(*list) >= maxLost {
		*list = slices.Delete(*list, maxLost/2, maxLost/2+maxLost/100) // many at once, as the rest must move
	}
	*list = append(*list, l)
}

// next removes the oldest or the newest claim that is due, and returns it. It returns nil if there is none.
func (q *lostClaims) next(newest bool) (l *lostClaim) {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch n := len(q.due); {
	case n == 0:
		q.due = nil // frees the array, which still points to the claims
	case newest:
		l, q.due = q.due[n-1], q.due[:n-1]
	default:
		l, q.due = q.due[0], q.due[1:]
	}
	return l
}

// makeDue moves the claims whose notAfter is before now to the front of q.due, as they are the oldest.
func (q *lostClaims) makeDue(now int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	var due, later []*lostClaim
	for _, l := range q.later {
		if l.notAfter < now {
			due = append(due, l)
		} else {
			later = append(later, l)
		}
	}
	q.due, q.later = slices.Insert(q.due, 0, due...), later
}
