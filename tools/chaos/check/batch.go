package check

import (
	"slices"

	"github.com/onced/onced/tools/chaos/history"
)

// checkBatches applies ruleBatchOrder. The model takes the lines of a batch for concurrent calls, so it allows any order.
// If the outcome of a line is unknown, later lines may still be stored, so such a batch is left out.
func (ck *checker) checkBatches() {
	batches := map[uint64][]*history.Call{}
	for _, c := range ck.h.Calls {
		if c.Batch != 0 {
			batches[c.Batch] = append(batches[c.Batch], c)
		}
	}
	for _, k := range ck.keys {
		for _, later := range k.calls {
			lines := batches[later.Batch]
			if lines == nil || !later.OK() || later.Response.Replayed || slices.ContainsFunc(lines, (*history.Call).Ambiguous) {
				continue
			}
			ck.examined[ruleBatchOrder]++
			for _, earlier := range lines {
				if earlier.Index < later.Index && ck.lostTo(earlier, later, k) {
					ck.addFinding(ruleBatchOrder, k.key, "a line of a batch has lost to a later line", []*history.Call{earlier, later}, nil)
				}
			}
		}
	}
}

// lostTo reports whether the response of c shows that winner, which has created a resource under the key k, came first.
func (ck *checker) lostTo(c, winner *history.Call, k *keyHistory) bool {
	if c.Is("key-reused") && c.Of() == k.key { // it may also have lost to an older record, if that has gone since
		forgets := func(other *history.Call) bool { return other.Kind == history.Forget }
		return !ck.mayHaveExpired(k.calls[0].Begin, winner.TTL, winner.End) && !slices.ContainsFunc(k.calls, forgets)
	}
	return c.Response.Resource == winner.Response.Resource // as a replay, or as a duplicate
}
