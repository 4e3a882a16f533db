package load

import (
	"fmt"
	"net/http"
	"time"

	"github.com/onced/onced/tools/chaos/history"
)

// playKey has several workers compete for one key through the Key API. Some of them are late, die
// or fail. Their request has the fingerprint "a". One with "b" conflicts with it.
func (s *script) playKey() {
	s.kind = history.Claim
	s.policy = []string{history.Retry, history.Block}[s.chance.below(2)]
	s.lease = []time.Duration{400 * time.Millisecond, time.Second, 3 * time.Second}[s.chance.below(3)]
	s.ttl = time.Hour
	if s.chance.withPercent(25) {
		s.ttl = time.Duration(1+s.chance.below(3)) * time.Second
	}
	concurrently(1+s.chance.below(3), func(i int) {
		if i == 2 && s.chance.withPercent(40) { // only the third, so that two workers still compete
			s.callWithRetries(s.claim("b", "", 0)) // another request under the same key
			return
		}
		s.work(fmt.Sprintf("w%d", i))
	})
	for range 1 + s.chance.below(3) {
		s.pause()
		s.readOnce()
	}
	if s.chance.withPercent(40) {
		s.work("w3")
	}
	if s.chance.withPercent(12) {
		s.resolveOrForget() // as an operator does
		s.work("w4")
	}
	if s.ttl < time.Minute && s.chance.withPercent(50) { // the record expires, and the key is new again
		s.sleep(s.ttl + s.chance.around(500*time.Millisecond))
		s.readOnce()
		s.work("w5")
	}
	s.rememberScript(s) // its key may be read again at the end
}

// claim returns a call that claims the key. wait is sent as "Prefer: wait".
func (s *script) claim(fingerprint, attempt string, wait time.Duration) callBuilder {
	return func(node Node) (*history.Call, request) {
		c := s.newCall(history.Claim, node)
		c.Fingerprint, c.AttemptID, c.Policy, c.Lease, c.Wait = fingerprint, attempt, s.policy, history.Span(s.lease), history.Span(wait)
		body := map[string]any{
			"fingerprint": fingerprint, "lease": s.lease.String(), "ttl": s.ttl.String(), "on_lapse": s.policy,
		}
		if attempt != "" {
			body["attempt_id"] = attempt
		}
		return c, request{method: http.MethodPost, url: s.keyURL(node, "claim"), body: encode(body)}
	}
}

// work is one worker. It claims the key, does the work if the claim is granted, and ends
// the claim in one of all possible ways.
func (s *script) work(name string) {
	attempt := name
	if s.chance.withPercent(20) {
		attempt = "" // without an id its retry counts as another worker
	}
	wait := time.Duration(0)
	if s.chance.withPercent(25) {
		wait = time.Duration(1+s.chance.below(2)) * time.Second
	}
	c := s.callWithRetries(s.claim("a", attempt, wait))
	if c.Response == nil || c.Response.Status != http.StatusCreated {
		return
	}
	fence := c.Response.Fence
	s.recordWork(c, history.Responded)
	switch roll := s.chance.below(100); {
	case roll < 45: // the work is quick
		s.pause()
		s.complete(fence)
	case roll < 60: // the work takes long, so the lease is renewed
		for range 1 + s.chance.below(3) {
			s.sleep(s.lease / 3)
			s.callWithRetries(s.write(history.Renew, fence, nil))
		}
		s.complete(fence)
	case roll < 72: // late: the lease has expired, and another worker may have the claim
		s.sleep(s.lease + s.chance.around(300*time.Millisecond))
		s.complete(fence)
	case roll < 82: // the worker has died
	case roll < 90:
		s.callWithRetries(s.write(history.Release, fence, nil))
	default:
		s.callWithRetries(s.write(history.Fail, fence, nil))
		if s.chance.withPercent(30) {
			s.complete(fence)
		}
	}
}

// recordWork records in the history that work was done under the claim that c was granted.
func (s *script) recordWork(c *history.Call, result string) {
	now := s.cfg.Clock()
	s.cfg.History.Effect(&history.Effect{
		Call: c.ID, Where: "worker", Namespace: c.Namespace, Key: c.Key, Policy: c.Policy,
		Fence: c.Response.Fence, Attempt: c.Response.Attempt, Begin: now, End: now, Result: result,
	})
}

// complete stores the response. Sometimes it then repeats the call, sends another
// response, or tries to release the claim.
func (s *script) complete(fence uint64) {
	response := s.response(s.chance.uint64())
	s.callWithRetries(s.write(history.Complete, fence, &response))
	if s.chance.withPercent(15) {
		s.callWithRetries(s.write(history.Complete, fence, &response))
	}
	if s.chance.withPercent(8) {
		other := s.response(s.chance.uint64())
		s.callWithRetries(s.write(history.Complete, fence, &other))
	}
	if s.chance.withPercent(5) {
		s.callWithRetries(s.write(history.Release, fence, nil))
	}
}

// write returns a renew, complete, release or fail: the calls that need the fence of a claim.
// response is nil except for complete.
func (s *script) write(kind history.Kind, fence uint64, response *recordedResponse) callBuilder {
	return func(node Node) (*history.Call, request) {
		c := s.newCall(kind, node)
		c.Fence = fence
		body := map[string]any{"fence": fence}
		if kind == history.Renew {
			c.Lease, body["lease"] = history.Span(s.lease), s.lease.String()
		}
		if response != nil {
			c.Sent, body["response"] = response.digest(), response
		}
		return c, request{method: http.MethodPost, url: s.keyURL(node, string(kind)), body: encode(body)}
	}
}
