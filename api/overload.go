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
		if err := s.cluster.NewKeys().TurnAway(); err != nil {
			return err
		}
	case excess <= s.cluster.NewKeys().Waiting():
		return nil
	}
	return protocol.Overloaded
}

// checkOverload refuses a new key that the node has no time for, and counts that.
func (s *server) checkOverload(x *exchange, c *fsm.Command) error {
	err := s.cluster.CheckOverload(c, x.turn)
	if err != nil {
		s.met.claimed(c.Surface, nil, err)
	}
	return err
}
