package check

import (
	"slices"
	"testing"

	"github.com/onced/onced/tools/chaos/history"
)

// In each story, n1 is partitioned from 1,000 to 2,000 ms.
func TestAPartitionedNodeAcknowledgesNoNewKey(t *testing.T) {
	for _, test := range []struct {
		name string
		tell func(*story)
		rule string
		want PartitionedKeys
	}{
		{"acknowledged", func(s *story) { s.create(1100, 1200, "d", false) }, ruleQuorum, PartitionedKeys{1, 1}},
		{"learned from a peer", func(s *story) { s.create(1100, 1200, "d", false).Node = "n2"; s.create(1300, 1400, "d", true) }, ruleQuorum, PartitionedKeys{1, 1}},
		{"acknowledged once healed", func(s *story) { s.create(1100, 2100, "d", false) }, "", PartitionedKeys{1, 0}},
		{"refused", func(s *story) { s.refused(history.Create, 1100, 1200, "unavailable") }, "", PartitionedKeys{1, 0}},
		{"committed just before", func(s *story) { s.create(990, 1010, "d", false) }, "", PartitionedKeys{}},
		{"replayed", func(s *story) { s.create(0, 10, "d", false); s.create(1100, 1200, "d", true) }, "", PartitionedKeys{}},
		{"at another node", func(s *story) { s.create(1100, 1200, "d", false).Node = "n2" }, "", PartitionedKeys{}},
		{"never sent", func(s *story) { s.create(1100, 0, "", false).Failure = Unsent }, "", PartitionedKeys{}},
		{"sent later", func(s *story) { s.create(2100, 2200, "d", false) }, "", PartitionedKeys{}},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := newStory()
			s.h.Faults = []*history.Fault{{Nodes: []string{"n1"}, Begin: ms(900), End: ms(2500), Partitioned: &history.Period{Begin: ms(1000), End: ms(2000)}}}
			test.tell(s)
			s.expect(t, test.rule)
			v := History(t.Context(), &s.h, Options{})
			if doubted := slices.Contains(v.Reasons, "a partitioned leader was sent no new key"); v.Partitioned != test.want || doubted != (test.want.Sent == 0) {
				t.Errorf("it counts %+v, want %+v, and its doubts are %q", v.Partitioned, test.want, v.Reasons)
			}
		})
	}
}
