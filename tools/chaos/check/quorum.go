package check

import (
	"slices"

	"github.com/onced/onced/tools/chaos/history"
)

// PartitionedKeys counts the new keys that nodes were sent while they were partitioned from their peers,
// and those that they acknowledged before the partition was healed.
type PartitionedKeys struct{ Sent, Acknowledged int }

// checkQuorum applies ruleQuorum. A key is new if its first call, at any node, began during the partition.
// A partitioned node may still replay older keys, and may acknowledge a waiting create once it is healed.
func (ck *checker) checkQuorum() {
	for _, f := range ck.h.Faults {
		if f.Partitioned == nil {
			continue
		}
		before := ck.partitioned.Sent
		for _, k := range ck.keys {
			if k.calls != nil && k.calls[0].Begin >= f.Partitioned.Begin {
				ck.checkNewKey(k, f)
			}
		}
		if ck.partitioned.Sent == before {
			ck.untestedPartitions++
		}
	}
	ck.examined[ruleQuorum] = ck.partitioned.Sent
}

func (ck *checker) checkNewKey(k *keyHistory, f *history.Fault) {
	sent := func(c *history.Call) bool {
		return c.Kind == history.Create && !c.Library && slices.Contains(f.Nodes, c.Node) && c.Begin < f.Partitioned.End && c.Failure != Unsent
	}
	acknowledged := func(c *history.Call) bool { return sent(c) && c.OK() && c.End < f.Partitioned.End }
	if slices.ContainsFunc(k.calls, sent) {
		ck.partitioned.Sent++
	}
	if i := slices.IndexFunc(k.calls, acknowledged); i >= 0 {
		ck.partitioned.Acknowledged++
		ck.addFinding(ruleQuorum, k.key, k.calls[i].Node+" acknowledged a new key while it was partitioned", k.calls[i:i+1], nil)
	}
}
