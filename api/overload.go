package api

import (
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
)

// This file has the refusals of a node that gets too many requests. Package shed decides when it is overloaded.

// checkInFlight refuses x if it came beyond MaxInFlight. New keys that wait in line count only against
// requests that may join them, so that they cannot crowd out a renewal.
func (s *server) checkInFlight(x *exchange, mayBeNewKey bool) error {
	switch excess := x.ordinal - int64(s.cfg.MaxInFlight); {
	case excess <= 0:
		return nil
	case mayBeNewKey:
		if err := s.cfg.NewKeys.TurnAway(); err != nil {
			return err
		}
	case excess <= s.cfg.NewKeys.Waiting():
		return nil
	}
	return protocol.Overloaded
}

// refuseIfLate refuses a late create or claim, unless this node knows its key.
//
// A create on a link takes its turn only here, once it is known to be no replay. One goroutine runs a link's replays in
// a row (package link), and turns would cost each of them 15 % more CPU.
func (s *server) refuseIfLate(x *exchange, c *fsm.Command) error {
	if x.onLink() {
		x.late = s.cfg.NewKeys.AwaitTurn()
	}
	if !x.late {
		return nil
	}
	if rec, err := s.cluster.Lookup(c.Namespace, c.Key); rec != nil || err != nil { // Begin has the last word on an error
		return nil
	}
	refusal := s.cfg.NewKeys.Refuse()
	s.met.claimed(c.Surface, nil, refusal)
	return refusal
}
