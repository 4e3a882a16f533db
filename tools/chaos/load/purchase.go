package load

import (
	"fmt"
	"net/http"
	"time"

	"github.com/onced/onced/tools/chaos/history"
)

// playPurchase has a customer make one purchase from two or three browser tabs, each with its own
// key. The claims name the same purchase, so only one tab may charge the card. Impatient customers
// cancel, or allow a second purchase.
func (s *script) playPurchase() {
	s.kind, s.policy, s.ttl = history.Claim, history.Block, time.Hour
	s.lease = []time.Duration{400 * time.Millisecond, 2 * time.Second}[s.chance.below(2)]
	purchase := s.key
	concurrently(2+s.chance.below(2), func(i int) {
		tab := *s
		tab.key = fmt.Sprintf("%s-tab%d", purchase, i)
		allow := "" // the earlier purchase that the customer knowingly repeats
		for range 3 {
			if s.chance.withPercent(20) {
				tab.callWithRetries(tab.cancel(purchase))
			}
			c := tab.callWithRetries(tab.buy(purchase, allow))
			switch {
			case c.Response == nil: // no response
			case c.Response.Status == http.StatusCreated:
				tab.charge(c)
			case s.chance.withPercent(30): // a refusal names the earlier purchase
				allow = c.Response.Operation
			}
			tab.pause()
		}
	})
}

// playCheckout has a customer try one key a few times, with the policy retry or block, and then
// cancel it. In each granted attempt, the worker dies or the card is declined. So the cancellation often
// meets this case: attempt 1 died and may have charged, and attempt 2 was declined and released the key.
func (s *script) playCheckout() {
	s.kind, s.ttl, s.lease = history.Claim, time.Hour, 400*time.Millisecond
	s.policy = []string{history.Retry, history.Retry, history.Block}[s.chance.below(3)]
	for range 1 + s.chance.below(3) {
		c := s.callWithRetries(s.claim("a", "", time.Second)) // fingerprint "a", no attempt id, wait 1 s
		switch {
		case c.Response == nil || c.Response.Status != http.StatusCreated: // not granted
		case s.chance.withPercent(50):
			s.recordWork(c, history.Broken) // the worker dies
		default:
			s.recordWork(c, history.Declined)
			s.callWithRetries(s.write(history.Release, c.Response.Fence, nil))
		}
	}
	s.callWithRetries(s.cancel(""))
	if s.chance.withPercent(50) { // a queued request comes late
		if c := s.callWithRetries(s.claim("a", "", 0)); c.Response != nil && c.Response.Status == http.StatusCreated {
			s.charge(c)
		}
	}
}

// buy returns a claim that names its purchase. onced refuses it if another key has made the same
// purchase, unless allow is the operation of that other key.
func (s *script) buy(purchase, allow string) callBuilder {
	return func(node Node) (*history.Call, request) {
		c := s.newCall(history.Claim, node)
		c.Fingerprint, c.Policy, c.Lease, c.Purchase, c.Allow = "a", s.policy, history.Span(s.lease), purchase, allow
		body := map[string]any{
			"fingerprint": c.Fingerprint, "lease": s.lease.String(), "ttl": s.ttl.String(), "on_lapse": s.policy,
			"same": purchase, "same_within": s.ttl.String(), "same_then": "refuse",
		}
		if allow != "" {
			body["allow_same"] = allow
		}
		return c, request{method: http.MethodPost, url: s.keyURL(node, "claim"), body: encode(body)}
	}
}

// charge plays the worker that was granted the claim c. It charges the card, and records that. Or
// the card is declined: then it releases the claim, or records the refusal.
func (s *script) charge(c *history.Call) {
	fence := c.Response.Fence
	if s.chance.withPercent(30) {
		s.recordWork(c, history.Declined)
		declined := s.response(s.chance.uint64())
		declined.Status = http.StatusPaymentRequired
		if s.chance.withPercent(50) {
			s.callWithRetries(s.write(history.Release, fence, nil))
		} else {
			s.callWithRetries(s.write(history.Complete, fence, &declined))
		}
		return
	}
	s.recordWork(c, history.Responded)
	s.sleep(s.chance.around(s.lease)) // so the lease sometimes expires first
	if s.chance.withPercent(70) {     // otherwise the worker has died
		charged := s.response(s.chance.uint64())
		s.callWithRetries(s.write(history.Complete, fence, &charged))
	}
}

// cancel returns a call that keeps the request of the key from running. purchase is only noted in
// the history.
func (s *script) cancel(purchase string) callBuilder {
	return func(node Node) (*history.Call, request) {
		c := s.newCall(history.Cancel, node)
		c.Purchase = purchase
		if s.chance.withPercent(50) {
			c.Wait = history.Span(time.Second)
		}
		return c, request{method: http.MethodPost, url: s.keyURL(node, "cancel"), body: encode(map[string]any{"ttl": s.ttl.String()})}
	}
}
