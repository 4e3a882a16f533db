package api

import (
	"context"
	"fmt"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
)

// This file has the first steps of a request with a key. Creates share findReplay and checkOverload with claims.

// findReplay returns the outcome of c if this node has it, and otherwise nil. It reserves memory at once: requests
// that queued at any lock in between would each hold a response that no budget counts. Without a replay it
// keeps no memory, because c may then wait long for the leader, or for another attempt.
func (s *server) findReplay(x *exchange, c *fsm.Command) (replay *fsm.Outcome, err error) {
	defer func() {
		if err != nil { // c does not get as far as the count in s.begin
			s.met.claimed(c.Surface, nil, err)
		}
	}()
	hot := s.hotKeyOf(c)
	if hot != nil {
		if err := s.reserveMemory(x, s.memoryOf(x).responses, hot.size); err != nil {
			return nil, err
		}
	}
	replay = s.cluster.Replay(c)
	if hot != nil {
		if responseSize(replay.GetRecord()) == hot.size {
			return replay, nil
		}
		s.hot.CompareAndSwap(hot, nil) // the key has another record now, or none
		x.releaseLastMemory()
	}
	return replay, s.loadReplay(x, c, replay)
}

// checkOverload refuses a new key that the node has no time for, and counts that.
func (s *server) checkOverload(x *exchange, c *fsm.Command) error {
	err := s.cluster.CheckOverload(c, x.turn)
	if err != nil {
		s.met.claimed(c.Surface, nil, err)
	}
	return err
}

// begin runs a claim or a cancellation. With Prefer: wait it waits for another attempt
// that holds the key, unless too many requests wait already.
//
// replay is what findReplay returned for c, or nil. A replay is limited and counted like any other
// request, but c is not sent to the cluster.
func (s *server) begin(ctx context.Context, x *exchange, c *fsm.Command, replay *fsm.Outcome) (o *fsm.Outcome, err error) {
	if replay == nil && s.hotKeyOf(c) != nil { // Begin would read the response before there is memory for it
		if replay, err = s.findReplay(x, c); err != nil {
			return nil, err
		}
	}
	done, err := s.perNamespace.Take(x.namespace)
	if err != nil {
		return nil, err
	}
	defer done()
	wait, _ := protocol.PreferredWait(x.r.Header, s.cfg.MaxWait)
	if wait > 0 {
		defer s.waiters.Add(-1)
		if s.waiters.Add(1) > int64(s.cfg.MaxWaiters) {
			wait = 0
		}
	}
	if o = replay; o == nil {
		if o, err = s.cluster.Begin(ctx, c, wait); err == nil {
			err = s.loadReplay(x, c, o)
		}
	}
	if c.Kind != fsm.Kind_CANCEL {
		s.met.claimed(c.Surface, o, err)
	}
	if err != nil {
		return nil, fmt.Errorf("begin: %w", err)
	}
	x.decided = o
	if wait > 0 {
		x.Header().Set("Preference-Applied", protocol.FormatWait(wait))
	}
	return o, nil
}
