package api

import (
	"errors"
	"fmt"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/limits"
	"github.com/onced/onced/internal/protocol"
)

// This file has the calls by which an operator changes a key. Each may name a fence, the number of
// the claim that it is meant for. If the key was claimed again since, the call changes nothing.

// resolve serves POST /v1/keys/{key}/resolve. It settles an unknown outcome: an operator sends the
// response, or lets the next claim run.
func (s *server) resolve(x *exchange) error {
	f := s.readFields(x)
	c := &fsm.Command{
		Kind: fsm.Kind_RESOLVE, Namespace: x.namespace, Key: x.key,
		Fence: f.fence(), Response: f.response(), Retry: f.flag("retry", false),
	}
	if err := f.end(); err != nil {
		return err
	}
	if c.Retry == (c.Response != nil) {
		return protocol.BadRequest.With(`send either "response" or "retry": true`)
	}
	fenceSent := c.Fence != 0
	if err := s.fillFence(x, c); err != nil {
		return err
	}
	record, err := s.write(x, c)
	if !fenceSent && errors.Is(err, protocol.StaleFence) {
		return protocol.StaleFence.With("the key is completed, or changed just now: nothing was changed. `onced key forget` removes a completed key, and a retry then runs again")
	}
	if err != nil {
		return err
	}
	if c.Retry {
		return x.finish(nil)
	}
	return x.sendRecord(record)
}

// erase serves POST /v1/keys/{key}/erase. It removes the headers and the body of the response. The
// key stays, so a retry gets 410, and does not run.
func (s *server) erase(x *exchange) error {
	f := s.readFields(x)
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
	case o.Code != fsm.Code_OK:
		return respond.ProblemOfChange(o)
	}
	return x.sendRecord(o.Record)
}

// forgetKey serves DELETE /v1/keys/{key}. It removes the record, so a retry runs again.
func (s *server) forgetKey(x *exchange) error {
	if x.r.ContentLength != 0 {
		return protocol.BadRequest.With("a DELETE has no body: send the fence as ?fence=")
	}
	c := &fsm.Command{Kind: fsm.Kind_FORGET, Namespace: x.namespace, Key: x.key}
	var err error
	if x.query.Has("fence") { // refuse an empty one: a shell variable may have been unset
		if c.Fence, err = asNumber("fence", x.query.Get("fence"), 1, limits.MaxFence); err != nil {
			return err
		}
	}
	if c.Force, err = x.flag("force"); err != nil {
		return err
	}
	if err := s.fillFence(x, c); err != nil {
		return err
	}
	_, err = s.write(x, c)
	return x.finish(err)
}

// fillFence sets the fence of c to that of the current record, unless the client has sent one.
func (s *server) fillFence(x *exchange, c *fsm.Command) error {
	if c.Fence != 0 {
		return nil
	}
	record, err := s.latestRecord(x)
	if err != nil {
		return err
	}
	c.Fence = record.Fence
	return nil
}
