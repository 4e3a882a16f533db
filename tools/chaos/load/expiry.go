package load

import (
	"context"
	"sync"
	"time"

	"github.com/onced/onced/tools/chaos/history"
)

const (
	// followEvery is the time between two new keys of FollowKeys.
	followEvery = 50 * time.Millisecond
	// nearExpiry is how long before and after its expiry a key is looked at. It exceeds the checker's
	// margin for clocks (200 ms) by enough for a response.
	nearExpiry = 500 * time.Millisecond
	// revisitAfter is about the time between two changes of leader.
	revisitAfter = 3 * time.Second
)

// FollowKeys creates keys at a steady rate until stop is closed, and follows each one past its expiry.
// It returns when the last key's TTL is over, or ctx ends. The scripts of Run cannot show an early
// expiry, since they leave most keys within a second. With a TTL of 6 s:
//
//	0.0 s   create
//	4.5 s   retry: must be a replay
//	5.5 s   retry: must be a replay
//	6.5 s   read the key: it has expired
//	9.5 s   retry, often under another leader: must not get the expired response
//	        read the first resource by its id: it must still exist
func (l *Load) FollowKeys(ctx context.Context, stop <-chan struct{}) {
	var following sync.WaitGroup
	defer following.Wait()
	for tick := time.Tick(followEvery); ; {
		following.Go(func() { l.newResourceScript(ctx, l.cfg.Scripts).playExpiry(stop) })
		select {
		case <-tick:
		case <-stop:
			return
		case <-ctx.Done():
			return
		}
	}
}

// playExpiry follows one key. Once stop is closed, it does not wait for another leader.
func (s *script) playExpiry(stop <-chan struct{}) {
	create := s.create(s.data, "a", "")
	first := s.callWithRetries(create)
	if !first.OK() {
		return
	}
	s.rememberResource(first.Response.Resource, s.key)
	since := func(at history.Nano) time.Duration { return time.Duration(s.cfg.Clock() - at) }
	for _, left := range []time.Duration{3 * nearExpiry, nearExpiry} {
		s.sleep(s.ttl - left - since(first.Begin))
		s.callWithRetries(create)
	}
	s.sleep(s.ttl + nearExpiry - since(first.End))
	s.callWithRetries(s.get(history.Get))
	select {
	case <-time.After(revisitAfter):
	case <-stop:
	case <-s.ctx.Done():
	}
	s.callWithRetries(create)
	s.callWithRetries(s.resource(first.Response.Resource))
	s.rememberScript(s)
}
