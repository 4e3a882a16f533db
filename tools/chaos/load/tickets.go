package load

import (
	"context"
	"net/http"
	"time"

	"github.com/onced/onced/tools/chaos/history"
)

// This file has the clients of the ticket shop (history.SeatField): buyers and followers.

const (
	buyers    = 4
	shopSeats = 4
	followers = 2
	// followWait is short, because the end of the load waits for the followers' calls.
	followWait = time.Second
	// maxLastPages bounds the read-back of a follower that has fallen behind.
	maxLastPages = 10_000
)

// playTickets runs the buyers and the followers until ctx ends.
func (l *Load) playTickets(ctx context.Context) {
	firstClient := l.cfg.Scripts + 2 + bookers
	concurrently(followers+buyers, func(i int) {
		s := l.newResourceScript(ctx, firstClient+i)
		if i >= followers {
			s.keepBuying()
			return
		}
		for ctx.Err() == nil {
			// After a pause, a follower has to catch up. Otherwise it mostly waits for the next resource.
			if !s.readPage(i, false).OK() || s.chance.withPercent(20) {
				s.sleep(s.chance.around(5 * s.cfg.Pause))
			}
		}
	})
}

// keepBuying holds seats. If a seat is taken, the buyer sometimes replaces its holder, so that no seat stays sold.
func (s *script) keepBuying() {
	for held := 0; s.ctx.Err() == nil; s.pause() {
		seat, lifetime := history.SeatName(s.chance.below(shopSeats)), time.Duration(1+s.chance.below(2))*time.Second
		b := s.newResourceScript(s.ctx, s.client)
		create := b.takeSeat(seat, "", lifetime)
		hold := b.callWithRetries(create)
		if hold.Is("duplicate-resource") && s.chance.withPercent(10) {
			b = s.newResourceScript(s.ctx, s.client)
			create = b.takeSeat(seat, hold.Response.Resource, lifetime)
			hold = b.callWithRetries(create)
		}
		if !hold.OK() {
			continue
		}
		if held%2 == 1 { // the rest happens around the hold's end
			s.sleep(lifetime*3/4 + s.chance.around(lifetime/4))
		}
		if held++; held%4 != 0 { // every fourth hold is abandoned
			s.raceToReplace(hold)
		}
		b.callWithRetries(b.resource(hold.Response.Resource))
		b.callWithRetries(create)
	}
}

// raceToReplace sends two or three replaces of a hold at once: an order, a longer hold, and a hold of any seat.
// Most orders are deleted soon.
func (s *script) raceToReplace(hold *history.Call) {
	seats := []string{hold.Unique, hold.Unique, history.SeatName(s.chance.below(shopSeats))}
	lifetimes := []time.Duration{0, time.Second, time.Second}
	concurrently(2+s.chance.below(2), func(i int) {
		b := s.newResourceScript(s.ctx, s.client)
		c := b.callWithRetries(b.takeSeat(seats[i], hold.Response.Resource, lifetimes[i]))
		if c.OK() && lifetimes[i] == 0 && s.chance.withPercent(70) {
			b.pause()
			b.callWithRetries(b.deleteResource(c.Response.Resource))
		}
	})
}

// takeSeat returns a call that creates a hold, or an order if expiresIn is 0.
func (s *script) takeSeat(seat, replaces string, expiresIn time.Duration) callBuilder {
	data := history.SeatData(seat, s.chance.withPercent(50))
	data["owner"] = s.owner()
	return s.createWith(data, seat, replaces, expiresIn)
}

// createWith returns a create that may replace a resource, and may expire.
func (s *script) createWith(data map[string]any, unique, replaces string, expiresIn time.Duration) callBuilder {
	return func(node Node) (*history.Call, request) {
		c, r := s.create("", "a", unique)(node)
		c.Replaces, c.ExpiresIn, r.body = replaces, history.Span(expiresIn), encode(history.CreateBody(data, replaces, expiresIn))
		return c, r
	}
}

// readPage reads the next page of a follower, and moves its cursor.
func (s *script) readPage(follower int, isFinal bool) *history.Call {
	c := s.callWithRetries(func(node Node) (*history.Call, request) {
		c := s.newCall(history.Follow, node)
		c.Key, c.After, c.Wait, c.Final = history.Feed, s.cursors[follower], history.Span(followWait), isFinal
		return c, request{method: http.MethodGet, url: node.API + history.FollowPath(c.After, 1+s.chance.below(200))}
	})
	if c.OK() && len(c.Response.Listed) > 0 {
		s.cursors[follower] = c.Response.Listed[len(c.Response.Listed)-1]
	}
	return c
}

// readBackFeed lets each follower read on until it gets an empty page.
func (l *Load) readBackFeed(ctx context.Context) {
	concurrently(followers, func(i int) {
		s := l.newResourceScript(ctx, i)
		for range maxLastPages {
			if c := s.readPage(i, true); !c.OK() || len(c.Response.Listed) == 0 || ctx.Err() != nil {
				return
			}
		}
	})
}
