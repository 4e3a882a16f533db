package check

import (
	"slices"
	"testing"

	"github.com/onced/onced/tools/chaos/history"
)

func TestTheEarlierLineOfABatchWins(t *testing.T) {
	for name, lose := range map[string]func(*story) *history.Call{
		"a replay": func(s *story) *history.Call { return s.create(0, 10, "x", true) },
		"another request": func(s *story) *history.Call {
			c := s.refused(history.Create, 0, 10, "key-reused")
			c.Fingerprint = "b"
			return c
		},
		"a duplicate": func(s *story) *history.Call {
			s.at.Key = "other"
			c := s.call(history.Create, 0, 10, &history.Response{Status: 409, Problem: "duplicate-resource", Digest: "y", Resource: "r-x"})
			c.Unique = "ann"
			return c
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStory()
			winner, loser := s.create(0, 10, "x", false), lose(s)
			winner.Unique, winner.Batch, winner.Index, loser.Batch = "ann", 1, 1, 1
			loser.Index = 2
			s.expect(t, "")
			loser.Index = 0
			if broken := s.brokenRules(t); !slices.Equal(broken, []string{ruleBatchOrder}) {
				t.Errorf("the later line has won, which breaks %q", broken)
			}
			s.at.Key = "unknown"
			s.call(history.Create, 0, 0, nil).Batch = 1
			s.expect(t, "")
		})
	}
}
