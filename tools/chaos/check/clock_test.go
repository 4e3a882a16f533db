package check

import (
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/tools/chaos/history"
)

const hour = 3_600_000

func (s *story) step(at, by int) {
	s.h.ClockSteps = append(s.h.ClockSteps, &history.ClockStep{Begin: ms(at), End: ms(at + 20), By: ms(by)})
}

// A key is created at 5 s with a TTL of 10 s, and later creates a second resource.
func TestAStepOfTheClockExcusesNoMoreThanItsSize(t *testing.T) {
	for name, test := range map[string]struct {
		steps    [][2]int // at, by
		earliest int
	}{
		"none":                  {nil, 14_800},
		"ahead":                 {[][2]int{{7000, 2000}}, 12_800},
		"twice":                 {[][2]int{{7000, 2000}, {8000, 400}}, 12_400},
		"back":                  {[][2]int{{7000, -2000}}, 14_800},
		"ahead and back":        {[][2]int{{7000, 2000}, {8000, -2000}}, 12_800},
		"past the TTL":          {[][2]int{{7000, hour}}, 7000},
		"long before the key":   {[][2]int{{3000, hour}}, 14_800},
		"just before the key":   {[][2]int{{4900, 2000}}, 12_800},
		"after the key expired": {[][2]int{{16_000, hour}}, 14_800},
	} {
		t.Run(name, func(t *testing.T) {
			for end, want := range map[int][]string{test.earliest: nil, test.earliest - 1: {ruleSameBytes, ruleNotEarly, ruleLinearizable}} {
				s := newStory()
				for _, step := range test.steps {
					s.step(step[0], step[1])
				}
				s.create(5000, 5010, "d", false)
				s.create(end-10, end, "e", false)
				if broken := s.brokenRules(t); !slices.Equal(broken, want) {
					t.Errorf("a second resource at %d ms breaks %q, want %q", end, broken, want)
				}
			}
		})
	}
}

func TestEachRuleThatDependsOnExpiryAllowsForAStep(t *testing.T) {
	for rule, tell := range map[string]func(*story){
		ruleNotEarly:     func(s *story) { s.claim(0, 10, 1, 1); s.claim(200, 210, 2, 2) },
		ruleLinearizable: func(s *story) { s.claim(0, 210, 2, 2) }, // one call is granted the key twice
		ruleNotLost: func(s *story) {
			s.create(0, 10, "d", false)
			s.refused(history.Get, 200, 210, "key-unknown").Final = true
		},
		rulePurchases: func(s *story) { s.buy("k", 0, 1, "", history.Responded); s.buy("l", 200, 2, "", history.Responded) },
		ruleBlockOnce: func(s *story) { s.buy("k", 0, 1, "", history.Responded); s.buy("k", 200, 2, "", history.Responded) },
		ruleCancelled: func(s *story) { s.buy("k", 0, 1, "", history.Responded); s.write(history.Cancel, 200, 210, 0) },
	} {
		t.Run(rule, func(t *testing.T) {
			for by, want := range map[int]string{100: rule, 2 * hour: ""} {
				s := newStory()
				s.step(100, by)
				tell(s)
				s.expect(t, want)
			}
		})
	}
}

func TestStepsThatLeaveNothingToCheckAreDoubted(t *testing.T) {
	for by, want := range map[int]bool{2000: false, -hour: false, hour: true} {
		s := newStory()
		s.h.Run.TestsExpiry, s.h.Leaders = true, []*history.Leader{{Node: "n1"}, {At: ms(5000), Node: "n2"}}
		s.create(0, 10, "d", false)
		s.step(100, by)
		s.create(110, 120, "d", true)
		s.create(11_000, 11_010, "e", false)
		doubts := strings.Join(History(t.Context(), &s.h, Options{}).Reasons, "\n")
		if strings.Contains(doubts, "steady clock") != want || strings.Contains(doubts, "across a change of leader") != want {
			t.Errorf("after a step of %d ms, the doubts are:\n%s", by, doubts)
		}
	}
}
