package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"iter"
	"net/http"
	"time"

	"github.com/onced/onced/internal/holder"
	"github.com/onced/onced/internal/protocol"
)

// A follower spends most of its life in a request that waits at a node. Client.call would count such
// requests against the limits of other calls, and judge the nodes by them. So a follower has a loop of
// its own: it takes no slot (overload.go), reports nothing to the chooser (failover.go), and stays at
// one node until that fails.

const (
	// followWait is how long a node may wait for a new resource. It has NodeTimeout more to respond.
	followWait = 10 * time.Second
	// followProbe is the time between checks for a hang. Other calls check every 200 ms, at which
	// 1,000 idle followers would send 5,000 probes a second.
	followProbe = 2 * time.Second
	// shortestPoll is the least time between requests that bring nothing, for a node that does not wait.
	shortestPoll = time.Second
)

// FollowResources iterates over the resources whose ids are above after, or over all if after is "", and then
// waits for new ones. It yields each resource once, in the order in which they were committed, and skips only those that
// ended before they were read. To continue in a later run, pass the ID of the last resource that you have
// processed, even if that resource has ended.
//
// It goes on at another node after a failure, and waits silently through an outage of any length. A node that
// hangs is given up within 3 s. The loop ends only if you leave it, or with an error:
//
//   - ctx.Err(), once ctx has ended.
//   - An [*Error] that no retry would mend, such as ErrBadRequest for a wrong cursor, ErrUnauthenticated,
//     ErrForbidden, or ErrConflict while a node runs a release that cannot follow.
func (c *Client) FollowResources(ctx context.Context, after string) iter.Seq2[Resource, error] {
	return func(yield func(Resource, error) bool) {
		f := &follower{c: c, nodes: c.chooser.order("", c.now()), after: after}
		for {
			began := time.Now()
			page, err := f.nextPage(ctx)
			if err != nil {
				yield(Resource{}, err)
				return
			}
			for _, resource := range page.Resources {
				if ctx.Err() != nil {
					break // nextPage reports it
				}
				if !yield(resource, nil) {
					return
				}
				f.after = resource.ID
			}
			f.after = cmp.Or(page.Next, f.after)
			if len(page.Resources) == 0 && page.Next == "" {
				holder.Sleep(ctx, shortestPoll-time.Since(began))
			}
		}
	}
}

type follower struct {
	c      *Client
	nodes  []*node
	at     int    // the index of the node to ask
	after  string // the cursor
	closes bool   // as in request, for the next one
	size   pageSize
}

// nextPage goes round the nodes until one sends a page, which may be empty. It pauses after each round.
func (f *follower) nextPage(ctx context.Context) (*ResourcePage, error) {
	for round := 0; ctx.Err() == nil; round++ {
		var refusal *Error // the one to report, if the follower ends after this round
		outage, retryAfter := false, protocol.MaxOverloadPause
		for range f.nodes {
			n := f.nodes[f.at]
			began := time.Now()
			page, failed := f.ask(ctx, n)
			if failed != nil && f.size.shrink() && errors.Is(failed, errOversized) {
				page, failed = f.ask(ctx, n)
			}
			switch {
			case ctx.Err() != nil:
				return nil, ctx.Err()
			case failed == nil:
				f.size.adapt(page, time.Since(began), f.c.nodeTimeout)
				return page, nil
			case failed.fromOnced && !failed.Retryable: // every node would say so
				return nil, failed
			case failed.Retryable && !needsConfiguration(failed):
				outage = true
			case refusal == nil || failed.Is(ErrConflict):
				failed.Detail = n.base + ": " + failed.Detail
				refusal = failed
			}
			if retryAfter = min(retryAfter, failed.RetryAfter); failed.hasNoLeader() && failed.RetryAfter <= time.Second {
				retryAfter = 0 // as in call: a leader may be elected within milliseconds
			}
			f.at = (f.at + 1) % len(f.nodes)
		}
		// One address's refusal, such as a proxy's 404, may be a part of an outage. But while one node is too old, none can serve us.
		if !outage || refusal != nil && refusal.Is(ErrConflict) {
			return nil, refusal
		}
		limit := min(maxPause, firstPause<<min(round, 10))
		holder.Sleep(ctx, max(retryAfter, time.Duration(f.c.jitter()*float64(limit))))
	}
	return nil, ctx.Err()
}

// needsConfiguration reports whether a try has failed for a reason that does not pass with time.
func needsConfiguration(e *Error) bool {
	return errors.Is(e, errOversized) || errors.As(e, new(*tls.CertificateVerificationError))
}

// ask makes one request for the resources after the cursor.
func (f *follower) ask(ctx context.Context, n *node) (*ResourcePage, *Error) {
	c, began := f.c, time.Now()
	limited, cancel := context.WithTimeout(ctx, followWait+c.nodeTimeout)
	defer cancel()
	watched, giveUp := context.WithCancelCause(limited)
	defer giveUp(nil)
	if len(f.nodes) > 1 {
		defer time.AfterFunc(followProbe, func() { c.watch(watched, n, followProbe, giveUp) }).Stop()
	}
	q := &request{method: http.MethodGet, path: "/resources", wait: followWait, slotless: true, closes: f.closes}
	q.query = ListResourcesOptions{Limit: f.size.limit, After: f.after}.query()
	response, failed := c.sendAuthorized(watched, n, q)
	f.closes = false
	if failed != nil {
		if failed.hasNoLeader() {
			c.reconnectAfterRefusal(n, q)
			f.closes = q.closes
		} else if watched.Err() != nil && ctx.Err() == nil {
			c.reconnectAfterSilence(began)
		}
		return nil, failed
	}
	page, err := parseResourcePage(response.body)
	if err != nil {
		return nil, noResponse("the response is malformed", err, hadNoEffect)
	}
	if response.header.Get("Preference-Applied") == "" { // a lower id may be committed after those of this page
		e := newError(ErrConflict, "the node runs an older release, which cannot follow resources: upgrade all nodes first. "+
			"If it is behind a proxy, let that pass the headers Prefer and Preference-Applied")
		e.Title = protocol.Conflict.Title
		return nil, e
	}
	return page, nil
}
