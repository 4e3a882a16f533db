package check

import (
	"slices"
	"testing"

	"github.com/onced/onced/tools/chaos/history"
)

// In each story, key k has created a resource from 0 to 10 ms under the leader n1, with a TTL of 10 s.
func TestExpiry(t *testing.T) {
	gone := func(s *story, at int) { s.refused(history.Get, at, at+10, "key-unknown") }
	elect := func(s *story, at int, node string) {
		s.h.Leaders = append(s.h.Leaders, &history.Leader{At: ms(at)}, &history.Leader{At: ms(at), Node: node})
	}
	for _, test := range []struct {
		name string
		tell func(*story)
		rule string
		ends int // cases of ruleNotEarly
		want Expiries
	}{
		{"a new key has not ended", func(s *story) { s.create(20, 30, "d", true) }, "", 0, Expiries{}},
		{"gone after its TTL", func(s *story) { gone(s, 11_000) }, "", 1, Expiries{1, 0}},
		{"created anew after its TTL", func(s *story) { s.create(11_000, 11_010, "e", false) }, "", 1, Expiries{1, 0}},
		{"gone under another leader", func(s *story) { elect(s, 5000, "n2"); gone(s, 11_000) }, "", 1, Expiries{1, 1}},
		{"gone under the same leader", func(s *story) { elect(s, 5000, "n1"); gone(s, 11_000) }, "", 1, Expiries{1, 0}},
		{"expired before the election", func(s *story) { elect(s, 10_500, "n2"); gone(s, 11_000) }, "", 1, Expiries{1, 0}},
		{"gone early", func(s *story) { elect(s, 5000, "n2"); gone(s, 9500) }, ruleNotEarly, 1, Expiries{}},
		{"forgotten", func(s *story) { s.write(history.Forget, 20, 30, 1); gone(s, 11_000) }, "", 1, Expiries{}},
		{"back", func(s *story) { gone(s, 11_000); s.create(12_000, 12_010, "d", true) }, ruleStaysExpired, 1, Expiries{1, 0}},
		{"back after a retry without a response", func(s *story) {
			s.create(20, 0, "", false)
			gone(s, 11_000)
			s.create(12_000, 12_010, "d", true)
		}, ruleStaysExpired, 1, Expiries{1, 0}},
		{"replayed while it expires", func(s *story) { gone(s, 10_000); s.create(10_005, 10_020, "d", true) }, "", 1, Expiries{1, 0}},
		{"its resource stays", func(s *story) { gone(s, 11_000); s.read(12_000, 12_010, "d") }, "", 1, Expiries{1, 0}},
		{"its resource goes with it", func(s *story) { gone(s, 11_000); s.read(12_000, 12_010, "") }, ruleResources, 1, Expiries{1, 0}},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := newStory()
			s.h.Run.TestsExpiry = true
			elect(s, 15, "n1")
			s.create(0, 10, "d", false)
			test.tell(s)
			s.expect(t, test.rule)
			v := History(t.Context(), &s.h, Options{})
			ends := v.Rules[slices.IndexFunc(v.Rules, func(r Rule) bool { return r.Name == ruleNotEarly })].Examined
			if v.Expired != test.want || ends != test.ends {
				t.Errorf("it counts %+v and %d ends, want %+v and %d", v.Expired, ends, test.want, test.ends)
			}
			if doubted := slices.Contains(v.Reasons, "no key was seen to expire across a change of leader"); doubted != (test.want.AcrossLeaders == 0) {
				t.Errorf("its doubts are %q", v.Reasons)
			}
		})
	}
}

// The first 409 is lost, and only its replay arrives. Once the key is gone, a retry gets an equal 409.
func TestTheTTLOfARepeatedConflictBeginsWithTheFirstOne(t *testing.T) {
	for goneAt, rule := range map[int]string{11_000: "", 9000: ruleNotEarly} {
		s := newStory()
		conflict := func(at int, replayed bool) {
			s.call(history.Create, at, at+10, &history.Response{Status: 409, Problem: "duplicate-resource", Digest: "d", Replayed: replayed})
		}
		s.create(0, 0, "", false)
		conflict(100, true)
		s.refused(history.Get, goneAt, goneAt+10, "key-unknown")
		conflict(goneAt+20, false)
		s.expect(t, rule)
	}
}
