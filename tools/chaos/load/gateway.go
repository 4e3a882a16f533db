package load

import (
	"fmt"
	"net/http"
	"time"

	"github.com/onced/onced/tools/chaos/history"
)

// This file has the script for keys that go through the gateways. A script (script.go) is what
// several clients do with one key. Its fields kind, policy, tenant, ttl and lease describe the request.

// playGateway sends requests of one to three tenants through the gateways, all under the same key.
// As each tenant has its own namespace, none may get the response of another. The policy says whether
// a request with an unknown outcome may run again. It selects the route (upstream.go).
func (s *script) playGateway() {
	policy := []string{history.Retry, history.Block}[s.chance.below(2)]
	concurrently(1+s.chance.below(3), func(i int) {
		tenant := *s // a script of its own for each tenant
		tenant.kind, tenant.policy, tenant.tenant = history.Gateway, policy, fmt.Sprintf("tenant-%d", i)
		tenant.ttl, tenant.lease = blockTTL, blockLease
		if policy == history.Retry {
			tenant.ttl, tenant.lease = retryTTL, retryLease
		}
		tenant.playTenant()
	})
}

// playTenant is what the clients of one tenant do: they send the same request several times, to
// different nodes, and sometimes resolve an unknown outcome as an operator does.
func (s *script) playTenant() {
	mood := "" // how the service behind the gateway misbehaves; empty: it does not
	switch roll := s.chance.below(100); {
	case roll < 8:
		mood = moodSlow
	case roll < 14:
		mood = moodBroken
	case roll < 20:
		mood = moodDeclines
	case roll < 26:
		mood = moodFails
	}
	// Up to three clients send the request at the same time. Each repeats it at the next nodes
	// until it has a response.
	concurrently(1+s.chance.below(3), func(i int) {
		if i == 2 && s.chance.withPercent(40) {
			s.callWithRetries(s.post("b", "")) // the same key with another body: one of the two is refused
			return
		}
		s.callWithRetries(s.post("a", mood))
	})
	// Late copies of the request, and reads of its record.
	for range 1 + s.chance.below(3) {
		s.pause()
		if s.chance.withPercent(60) {
			s.callAt(s.cfg.Nodes[s.anyNode()], s.post("a", ""))
		} else {
			s.readOnce()
		}
	}
	// An operator steps in: often if the outcome is probably unknown, and now and then without a reason.
	resolvesUnknown := mood == moodBroken && s.chance.withPercent(60)
	if resolvesUnknown || s.chance.withPercent(4) {
		s.resolveOrForget()
		s.callWithRetries(s.post("a", ""))
	}
	if s.policy == history.Retry && s.chance.withPercent(10) { // the key expires, and is new again
		s.sleep(s.ttl + s.chance.around(500*time.Millisecond))
		s.callWithRetries(s.post("a", ""))
	}
	s.rememberScript(s) // for the reads at the end of the run
}

// credential returns the tenant's Authorization header in one of its valid spellings.
func (s *script) credential() string {
	return []string{"Bearer ", "bearer ", "BEARER  "}[s.chance.below(3)] + s.tenant
}

// post returns a POST through the gateway of a node. fingerprint goes into the body, so "a" and "b"
// are two different requests. mood says how the service should misbehave (upstream.go), or is empty.
func (s *script) post(fingerprint, mood string) callBuilder {
	return func(node Node) (*history.Call, request) {
		c := s.newCall(history.Gateway, node)
		c.Fingerprint, c.Policy, c.Lease = fingerprint, s.policy, history.Span(s.lease)
		header := http.Header{"Idempotency-Key": {fmt.Sprintf("%q", s.key)}, "Authorization": {s.credential()}}
		if mood != "" {
			header.Set(moodHeader, mood)
		}
		return c, request{
			method: http.MethodPost, url: node.Gateway + "/" + s.policy + "/payments", header: header,
			body: encode(map[string]any{"variant": fingerprint}),
		}
	}
}
