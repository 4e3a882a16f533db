package api

import (
	"fmt"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/jsonbody"
)

// This file finds the response to a retry in this node's own store, without the leader. A large
// response first needs room in a memory budget (memory.go).

// findReplay returns the outcome of c if this node has it, and otherwise nil. It takes room at once: requests
// that queued at any lock in between would each hold a response that no budget counts. Without a replay it
// keeps no room, because c may then wait long for the leader, or for another attempt.
func (s *server) findReplay(x *exchange, c *fsm.Command) (replay *fsm.Outcome, err error) {
	defer func() {
		if err != nil { // c does not get as far as the count in s.begin
			s.met.claimed(c.Surface, nil, err)
		}
	}()
	hot := s.hotKeyOf(c)
	if hot != nil {
		if err := s.takeRoom(x, s.roomOf(x).responses, hot.size); err != nil {
			return nil, err
		}
	}
	replay = s.cluster.Replay(c)
	if hot != nil {
		if responseSize(replay.GetRecord()) == hot.size {
			return replay, nil
		}
		s.hot.CompareAndSwap(hot, nil) // the key has another record now, or none
		x.releaseLastRoom()
	}
	return replay, s.loadReplay(x, c, replay)
}

// loadReplay is load for the record of o, if o is a replay to c. The record was read already. A large
// one makes its key the hotKey.
func (s *server) loadReplay(x *exchange, c *fsm.Command, o *fsm.Outcome) (err error) {
	size := responseSize(o.GetRecord())
	if o.GetCode() != fsm.Code_REPLAY || size <= jsonbody.SmallBody {
		return nil
	}
	place, fence := c.Place(o), o.Record.GetFence()
	s.hot.Store(&hotKey{place, size})
	o.Record, err = s.load(x, responseSize, func() (rec *fsm.Record, err error) {
		if rec, o.Record = o.Record, nil; rec != nil {
			return rec, nil
		}
		if rec, err = s.cluster.Lookup(place.Namespace, place.Key); err != nil {
			return nil, fmt.Errorf("look up response: %w", err)
		}
		if rec.GetFence() != fence || rec.GetState() != fsm.State_COMPLETED { // it has expired, or was forgotten
			return nil, errNoRoom
		}
		return rec, nil
	})
	return err
}

// hotKey is the key of the last replay with a large response. Its size is known, so its next retries wait
// for room before they read. Otherwise a burst of 4,000 retries of 500 KB would begin by reading 2 GB, and
// hold much of that while its requests wait for the CPU.
type hotKey struct {
	fsm.Key
	size int64
}

// hotKeyOf returns the hotKey if c may be one of its retries, or nil.
func (s *server) hotKeyOf(c *fsm.Command) *hotKey {
	if hot := s.hot.Load(); hot != nil && hot.Key == (fsm.Key{Namespace: c.Namespace, Key: c.Key}) && c.Kind != fsm.Kind_CANCEL {
		return hot
	}
	return nil
}
