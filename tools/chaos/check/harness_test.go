package check

import (
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/tools/chaos/history"
)

// ms returns a time in milliseconds.
func ms(n int) history.Nano { return history.Span(time.Duration(n) * time.Millisecond) }

// story is a hand-written history of one key at one node. Times are in milliseconds. A
// call with end 0 got no response.
type story struct {
	h  history.History
	at history.Key
	// Parameters of all claims.
	policy     string
	lease, ttl history.Nano
}

func newStory() *story {
	return &story{at: history.Key{Namespace: "default", Key: "k"}, policy: history.Retry, lease: ms(1000), ttl: ms(10_000)}
}

func (s *story) call(kind history.Kind, begin, end int, a *history.Response) *history.Call {
	c := &history.Call{
		ID: uint64(len(s.h.Calls) + 1), Node: "n1", Kind: kind, Namespace: s.at.Namespace, Key: s.at.Key,
		TTL: s.ttl, Begin: ms(begin), End: ms(end), Response: a,
	}
	if end == 0 {
		c.End, c.Response = history.Never, nil
	}
	if kind == history.Claim || kind == history.Create {
		c.Fingerprint, c.Policy, c.Lease = "a", s.policy, s.lease
	}
	s.h.Calls = append(s.h.Calls, c)
	return c
}

// claim adds a claim that was granted, with its fence and attempt number.
func (s *story) claim(begin, end int, fence uint64, attempt int) *history.Call {
	return s.call(history.Claim, begin, end, &history.Response{Status: 201, State: "claimed", Fence: fence, Attempt: attempt})
}

// refused adds a call that got a problem.
func (s *story) refused(kind history.Kind, begin, end int, slug string) *history.Call {
	status := map[string]int{"key-reused": 422, "key-unknown": 404, "unavailable": 503}[slug]
	if status == 0 {
		status = 409
	}
	return s.call(kind, begin, end, &history.Response{Status: status, Problem: slug})
}

func record(state string, fence uint64, digest string) *history.Response {
	return &history.Response{Status: 200, State: state, Fence: fence, Attempt: 1, Digest: digest}
}

// complete adds a completion with this response.
func (s *story) complete(begin, end int, fence uint64, digest string) *history.Call {
	c := s.call(history.Complete, begin, end, record("completed", fence, digest))
	c.Fence, c.Sent = fence, digest
	return c
}

// write adds a call with a fence, which got 204.
func (s *story) write(kind history.Kind, begin, end int, fence uint64) *history.Call {
	c := s.call(kind, begin, end, &history.Response{Status: 204})
	c.Fence, c.Lease = fence, s.lease
	return c
}

func (s *story) replay(begin, end int, fence uint64, digest string) *history.Call {
	a := record("completed", fence, digest)
	a.Replayed = true
	return s.call(history.Claim, begin, end, a)
}

func (s *story) get(begin, end int, a *history.Response) *history.Call {
	return s.call(history.Get, begin, end, a)
}

func (s *story) create(begin, end int, digest string, replayed bool) *history.Call {
	return s.call(history.Create, begin, end, &history.Response{Status: 201, Digest: digest, Replayed: replayed, Resource: "r-" + digest})
}

// buy adds a purchase under a key, and what its worker did.
func (s *story) buy(key string, begin int, fence uint64, allow, result string) {
	s.at.Key, s.policy, s.ttl = key, history.Block, ms(3_600_000)
	c := s.claim(begin, begin+10, fence, 1)
	c.Purchase, c.Allow = "p", allow
	s.work(c, begin+20, fence, "worker", result, "")
}

// buyAgain adds a purchase whose claim was granted twice, as the first response was lost.
func (s *story) buyAgain(key string, end int, fence uint64) {
	s.at.Key = key
	c := s.claim(0, end, fence, 2)
	c.Purchase = "p"
	s.work(c, end, fence, "worker", history.Responded, "")
	s.h.Effects[len(s.h.Effects)-1].Attempt = 2
}

// work adds the work of a worker, or of the upstream, for c.
func (s *story) work(c *history.Call, begin int, fence uint64, where, result, digest string) {
	s.h.Effects = append(s.h.Effects, &history.Effect{
		Call: c.ID, Where: where, Namespace: c.Namespace, Key: c.Key, Policy: c.Policy, Fence: fence, Attempt: 1,
		Begin: ms(begin), End: ms(begin), Result: result, Digest: digest,
	})
}

// request adds a request to the gateway, which got this response.
func (s *story) request(begin, end int, digest string, replayed bool) *history.Call {
	c := s.call(history.Gateway, begin, end, &history.Response{Status: 201, Digest: digest, Replayed: replayed})
	c.Fingerprint, c.Policy, c.Lease = "a", s.policy, s.lease
	return c
}

// brokenRules returns the rules that the story breaks.
func (s *story) brokenRules(t *testing.T) (broken []string) {
	t.Helper()
	s.h.Run.Nodes = []string{"n1"}
	s.h.End = &history.End{}
	v := History(t.Context(), &s.h, Options{MinCalls: 1})
	for _, f := range v.Findings {
		broken = append(broken, f.Rule)
		t.Logf("%s: %s", f.Rule, f.What)
	}
	if (v.Outcome == Invalid) != (len(broken) > 0) {
		t.Errorf("the outcome is %s with %d findings", v.Outcome, len(broken))
	}
	return broken
}

// expect fails the test unless the story breaks that rule, or none for "".
func (s *story) expect(t *testing.T, rule string) {
	t.Helper()
	broken := s.brokenRules(t)
	if rule == "" && len(broken) > 0 {
		t.Errorf("it breaks %s and should break nothing", strings.Join(broken, ", "))
	}
	if rule != "" && !strings.Contains(strings.Join(broken, " "), rule) {
		t.Errorf("it breaks %q and should break %s", broken, rule)
	}
}
