package check

import (
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/onced/onced/tools/chaos/history"
)

// manyWithoutResponse returns more claims without a response than can be searched. Each may have been
// granted or not, in any order, and none explains the last response.
func manyWithoutResponse() *story {
	s := newStory()
	for i := range 60 {
		c := s.call(history.Claim, i, 0, nil)
		c.Lease = ms(1000 + i)
	}
	s.replay(2000, 2010, 1, "d")
	return s
}

// A search that reaches its step limit says so, and always after the same number of
// steps.
func TestTheSearchEndsAfterItsSteps(t *testing.T) {
	s := manyWithoutResponse()
	o := Options{KeyTimeout: 24 * time.Hour, KeySteps: 10_000, MinCalls: 1}.withDefaults()
	k := byKey(&s.h)[0]
	m := model{o}
	if got := m.verdict(operations(k.calls, k.effects, o), o.bounds()); got != porcupine.Unknown {
		t.Fatalf("the search said %s, want %s", got, porcupine.Unknown)
	}
	v := History(t.Context(), &s.h, o)
	if v.Undecided != 1 || v.Outcome == Valid {
		t.Errorf("%d keys are undecided and the outcome is %s, want 1 and not valid", v.Undecided, v.Outcome)
	}
}

// A step limit that is not reached does not change the verdict.
func TestStepsThatSufficeChangeNothing(t *testing.T) {
	s := newStory()
	s.claim(0, 10, 1, 1)
	s.complete(20, 30, 1, "d")
	s.replay(40, 50, 1, "d")
	o := Options{KeySteps: 10_000, MinCalls: 1}.withDefaults()
	k := byKey(&s.h)[0]
	if got := (model{o}).verdict(operations(k.calls, k.effects, o), o.bounds()); got != porcupine.Ok {
		t.Errorf("the search said %s, want %s", got, porcupine.Ok)
	}
}

// Clients retry one key while the cluster has no leader. Few of them get a response, and each of the
// others may have been granted the key several times. That must not make a run inconclusive.
func TestAKeyThatIsRetriedThroughAnOutageIsChecked(t *testing.T) {
	s := newStory()
	s.ttl = ms(6000)
	s.request(0, 0, "", false)
	slow := s.request(1, 0, "", false)
	s.request(1, 0, "", false)
	s.work(s.request(1145, 0, "", false), 1346, 1, upstream, history.Responded, "lost")
	s.work(slow, 5928, 2, upstream, history.Responded, "d")
	s.h.Effects[0].Attempt, s.h.Effects[1].Attempt = 2, 3
	s.request(1180, 0, "", false)
	s.request(3020, 0, "", false)
	for _, begin := range []int{4170, 4180, 5240} {
		s.request(begin, 5935, "", false).Response = &history.Response{Status: 409, Problem: "in-progress"}
	}
	for _, begin := range []int{5990, 6000, 6010} {
		s.request(begin, begin+1, "d", true)
	}
	s.refused(history.Resolve, 7490, 7510, "stale-fence").Fence = 2

	o := Options{KeyTimeout: 24 * time.Hour, KeySteps: 20_000}.withDefaults()
	k := byKey(&s.h)[0]
	if got := (model{o}).verdict(operations(k.calls, k.effects, o), o.bounds()); got != porcupine.Ok {
		t.Errorf("the search said %s, want %s", got, porcupine.Ok)
	}
}

// The request that was sent first is granted second, so the search begins with a wrong choice. It must
// not try every order of the refused retries before it takes that back.
func TestAWrongFirstChoiceIsTakenBackSoon(t *testing.T) {
	s := newStory()
	s.ttl = ms(6000)
	s.work(s.request(0, 0, "", false), 4450, 2, upstream, history.Declined, "")
	s.work(s.request(1, 0, "", false), 4300, 1, upstream, history.Declined, "")
	s.h.Effects[0].Attempt = 2
	for i := range 9 {
		s.request(3000+i, 3001+i, "", false).Response = &history.Response{Status: 503, Problem: "unavailable"}
	}
	s.refused(history.Get, 40_000, 40_010, "key-unknown")

	o := Options{KeyTimeout: 24 * time.Hour, KeySteps: 20_000}.withDefaults()
	k := byKey(&s.h)[0]
	m, ops := model{o}, operations(k.calls, k.effects, o)
	if full, got := m.search(ops, o.bounds()), m.verdict(ops, o.bounds()); full != porcupine.Unknown || got != porcupine.Ok {
		t.Errorf("the full search said %s and the verdict is %s, want %s and %s", full, got, porcupine.Unknown, porcupine.Ok)
	}
}

// Each retry that waits through an outage may have been granted the key unseen. None was, and the search must see that soon.
func TestSlowRetriesDoNotExhaustTheSearch(t *testing.T) {
	s := newStory()
	s.policy, s.ttl = history.Retry, ms(6000)
	for i := range 8 {
		s.refused(history.Claim, i, 5000+i, "in-progress")
	}
	s.claim(4000, 4900, 1, 1)

	o := Options{KeyTimeout: 24 * time.Hour, KeySteps: 20_000}.withDefaults()
	k := byKey(&s.h)[0]
	m, ops := model{o}, operations(k.calls, k.effects, o)
	if full, got := m.search(ops, o.bounds()), m.verdict(ops, o.bounds()); full != porcupine.Unknown || got != porcupine.Ok {
		t.Errorf("the full search said %s and the verdict is %s, want %s and %s", full, got, porcupine.Unknown, porcupine.Ok)
	}
}
