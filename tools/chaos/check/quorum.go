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
func (j *judgement) checkQuorum() {
	for _, f := range j.h.Faults {
		if f.Partitioned == nil {
			continue
		}
		before := j.partitioned.Sent
		for _, k := range j.keys {
			if k.calls != nil && k.calls[0].Begin >= f.Partitioned.Begin {
				j.checkNewKey(k, f)
			}
		}
		if j.partitioned.Sent == before {
			j.untestedPartitions++
		}
	}
	j.examined[ruleQuorum] = j.partitioned.Sent
}

func (j *judgement) checkNewKey(k *keyHistory, f *history.Fault) {
	sent := func(c *history.Call) bool {
		return c.Kind == history.Create && !c.Library && slices.Contains(f.Nodes, c.Node) && c.Begin < f.Partitioned.End && c.Failure != Unsent
	}
	acknowledged := func(c *history.Call) bool { return sent(c) && c.OK() && c.End < f.Partitioned.End }
	if slices.ContainsFunc(k.calls, sent) {
		j.partitioned.Sent++
	}
	if i := slices.IndexFunc(k.calls, acknowledged); i >= 0 {
		j.partitioned.Acknowledged++
		j.addFinding(ruleQuorum, k.key, k.calls[i].Node+" acknowledged a new key while it was partitioned", k.calls[i:i+1], nil)
	}
}
