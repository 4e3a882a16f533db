package api

import (
	"context"
	"fmt"
	"time"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
)

// followResources serves GET /resources with Prefer: wait. A page that would be empty waits for the namespace's next
// resource. Ids are in the order of the log, so the wait needs only this node's own state, and a node that lags misses nothing.
// A page with resources is read after a barrier, like any other, or it could show data that was erased.
func (s *server) followResources(x *exchange, limit int, wait time.Duration) error {
	after := storedID(x.query.Get("after"))
	if err := s.checkCursor(x, after); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(x.r.Context(), wait)
	defer cancel()
	var page resourcePage
	for found := true; found && len(page.listed) == 0; { // what was found may have ended since
		var err error
		if wait > 0 {
			found, err = s.awaitResource(ctx, x, after)
		}
		if found && err == nil {
			page, err = s.currentPage(x, after, limit)
		}
		if err != nil {
			return fmt.Errorf("follow resources: %w", err)
		}
		found = found && ctx.Err() == nil
	}
	x.Header().Set("Preference-Applied", protocol.FormatWait(wait))
	return page.send(x)
}

// checkCursor refuses a follower that would miss resources: before ids are in order, or with a cursor above the ids to come.
func (s *server) checkCursor(x *exchange, after string) error {
	if err := s.cluster.AwaitLevel(x.context(), fsm.FollowLevel); err != nil {
		return fmt.Errorf("follow resources: %w", err)
	}
	if after == "" || s.cluster.Meta().HasPassed(after) {
		return nil
	}
	if err := s.cluster.ReadBarrier(x.context()); err != nil || s.cluster.Meta().HasPassed(after) {
		return err
	}
	return wrongValue("after", x.query.Get("after"), "use the id of the last resource that you have received from this cluster, or leave after out to begin with the first")
}

// awaitResource is Cluster.AwaitResource. Meanwhile the request counts as a follower, and not as in flight.
func (s *server) awaitResource(ctx context.Context, x *exchange, after string) (found bool, err error) {
	defer s.followers.Add(-1)
	if s.followers.Add(1) > int64(s.cfg.MaxWaiters) {
		if _, found, err = s.cluster.Resources(x.namespace, after, 0); found || err != nil {
			return found, err
		}
		respond.NoteHeld(x.ResponseWriter) // the node is healthy
		return false, protocol.Overloaded.With(fmt.Sprintf("%d lists are waiting at this node, which is its --max-waiters: try another node, or again later", s.cfg.MaxWaiters))
	}
	s.inFlight.Add(-1)
	defer s.inFlight.Add(1)
	defer func(startedAt time.Time) { x.waited += time.Since(startedAt) }(time.Now())
	return s.cluster.AwaitResource(ctx, x.namespace, after)
}

// currentPage returns a page as of now, if the caller's token has not been revoked during its wait.
func (s *server) currentPage(x *exchange, after string, limit int) (resourcePage, error) {
	if err := s.cluster.ReadBarrier(x.context()); err != nil {
		return resourcePage{}, err
	}
	if _, err := s.cfg.Identify(x.r); err != nil {
		return resourcePage{}, err
	}
	return s.loadResources(x, func() ([]fsm.ListedResource, bool, error) { return s.cluster.Resources(x.namespace, after, limit) })
}
