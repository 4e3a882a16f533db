package load

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/onced/onced/tools/chaos/history"
)

// This file has the clients of the unique field that is added late (history.LateField): an operator, and
// bookers whose resources have seats.

const (
	bookers = 2
	// Each booker keeps keptBookings resources, with two seats on average. So about half of the seats are taken.
	keptBookings = 15
	seats        = 100
	// completeWithin bounds the last build of the field, after all faults are healed.
	completeWithin = time.Minute
)

// playLateField runs the operator and the bookers until ctx ends.
func (l *Load) playLateField(ctx context.Context) {
	concurrently(1+bookers, func(i int) {
		if s := l.newFieldScript(ctx, l.cfg.Scripts+1+i); i == 0 {
			s.manageField()
		} else {
			s.keepBooking()
		}
	})
}

func (l *Load) newFieldScript(ctx context.Context, client int) *script {
	s := l.newResourceScript(ctx, client)
	s.key = history.LateField
	return s
}

// manageField adds the field and removes it, again and again. With the default pause, the field is absent for 4 s
// on average, in which duplicates arise, and complete for as long.
func (s *script) manageField() {
	for s.ctx.Err() == nil {
		s.sleep(s.chance.around(100 * s.cfg.Pause))
		s.buildField(false)
		s.sleep(s.chance.around(100 * s.cfg.Pause))
		// A removal without a response leaves the checker in doubt about the field for a long time. So it
		// goes only to a node that has just served a read.
		if node := s.cfg.Nodes[s.anyNode()]; s.ctx.Err() == nil && s.callAt(node, s.listDuplicates()).OK() {
			s.callAt(node, s.aboutField(history.RemoveField, http.MethodDelete, history.RemoveFieldPath, nil))
		}
	}
}

// buildField adds the field, and waits until it is complete or s.ctx ends.
func (s *script) buildField(isFinal bool) {
	add, list := s.aboutField(history.AddField, http.MethodPost, history.AddFieldPath, encode(map[string]string{"field": history.LateField})), s.listDuplicates()
	if isFinal {
		add, list = final(add), final(list)
	}
	for ; s.ctx.Err() == nil; s.pause() {
		if !s.callWithRetries(add).OK() { // a removal is still at work
			continue
		}
		if c := s.callWithRetries(list); c.OK() && c.Response.Page.Complete {
			return
		}
	}
}

func (s *script) aboutField(kind history.Kind, method, path string, body []byte) callBuilder {
	return func(node Node) (*history.Call, request) {
		return s.newCall(kind, node), request{method: method, url: node.API + path, body: body}
	}
}

func (s *script) listDuplicates() callBuilder {
	return s.aboutField(history.Duplicates, http.MethodGet, history.DuplicatesPath, nil)
}

func (s *script) search(seat string) callBuilder {
	return withSeats(s.aboutField(history.Search, http.MethodGet, history.SearchPath(seat), nil), seat)
}

// book returns a call that creates a resource with these seats.
func (s *script) book(replaces string, expiresIn time.Duration, wanted ...string) callBuilder {
	data := map[string]any{"tickets": history.Tickets(wanted), "owner": s.owner()}
	return withSeats(s.createWith(data, "", replaces, expiresIn), wanted...)
}

func withSeats(build callBuilder, seats ...string) callBuilder {
	return func(node Node) (*history.Call, request) {
		c, r := build(node)
		c.Seats = seats
		return c, r
	}
}

// keepBooking creates resources with one to three seats, searches for seats, and deletes its resources.
// Some of them expire, and some replace an earlier one.
func (s *script) keepBooking() {
	type booking struct {
		*script
		id string
	}
	var booked []booking
	for ; s.ctx.Err() == nil; s.pause() {
		switch {
		case s.chance.withPercent(30):
			s.callWithRetries(s.search(history.SeatName(s.chance.below(seats))))
		case len(booked) == keptBookings:
			if i := s.chance.below(len(booked)); booked[i].callWithRetries(booked[i].deleteResource(booked[i].id)).OK() {
				booked = slices.Delete(booked, i, i+1)
			}
		default:
			var wanted []string
			for range 1 + s.chance.below(3) {
				wanted = append(wanted, history.SeatName(s.chance.below(seats)))
			}
			replaces, expiresIn := "", time.Duration(0)
			if len(booked) > 0 && s.chance.withPercent(10) {
				replaces = booked[s.chance.below(len(booked))].id
			}
			if s.chance.withPercent(20) {
				expiresIn = time.Duration(1+s.chance.below(3)) * time.Second
			}
			b := s.newResourceScript(s.ctx, s.client)
			if c := b.callWithRetries(b.book(replaces, expiresIn, wanted...)); c.OK() {
				booked = append(booked, booking{b, c.Response.Resource})
			}
		}
	}
}

// readBackField completes the field, and lists its duplicates at every node. Then it searches for each seat, and tries to book it.
func (l *Load) readBackField(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, completeWithin)
	defer cancel()
	s := l.newFieldScript(ctx, 0)
	s.buildField(true)
	for _, node := range l.cfg.Nodes {
		s.callAt(node, final(s.listDuplicates()))
	}
	for n := 0; n < seats && ctx.Err() == nil; n++ {
		s.callWithRetries(final(s.search(history.SeatName(n))))
		b := l.newResourceScript(ctx, 0)
		b.callWithRetries(final(b.book("", 0, history.SeatName(n))))
	}
}
