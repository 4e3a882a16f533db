package api

import (
	"fmt"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/wire"
)

// erase serves POST /v1/keys/{key}/erase. It removes the headers and the body of the response. The
// key stays, so a retry gets 410, and does not run.
func (s *server) erase(x *exchange) error {
	f := s.readFields(x, false)
	c := &fsm.Command{Kind: fsm.Kind_ERASE, Namespace: x.namespace, Key: x.key, Fence: f.fence()}
	if err := f.end(); err != nil {
		return err
	}
	if err := s.fillFence(x, c); err != nil {
		return err
	}
	o, err := s.cluster.Propose(x.context(), c)
	switch {
	case err != nil:
		return fmt.Errorf("erase response: %w", err)
	case o.Code == fsm.Code_REFUSED:
		return wire.Conflict.With(o.Reason)
	case o.Code != fsm.Code_OK:
		return wire.ProblemOfOutcome(o)
	}
	return x.sendRecord(o.Record)
}
