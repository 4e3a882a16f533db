package cluster

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/fsm"
)

// A mistyped path is built like any other, and enforces nothing. So the status says which fields match no resource.
// Finding that out takes two seeks for each namespace, which can add up to seconds.

// unusedWait is how long a status waits for the search. After that, it has the result of the previous search.
const unusedWait = 50 * time.Millisecond

// unusedFields has the complete fields in which no stored resource has a value.
type unusedFields struct {
	searching atomic.Bool
	found     atomic.Value // map[string]bool
}

// uniqueStatus returns the status of the unique fields.
func (n *Node) uniqueStatus(meta *fsm.Meta) []status.UniqueField {
	all := status.UniqueFieldsOf(meta)
	if len(all) == 0 || meta.Resources == 0 {
		return all
	}
	if n.unused.searching.CompareAndSwap(false, true) {
		wait, done := context.WithTimeout(n.context, unusedWait)
		n.spawn(func() { defer done(); n.findUnused(meta) })
		<-wait.Done()
	}
	unused, _ := n.unused.found.Load().(map[string]bool)
	for i, f := range all {
		all[i].Unused = unused[f.Field] && f.State == status.UniqueComplete
	}
	return all
}

// findUnused searches the index. A slow search then pauses, so that it takes 1 % of the time however often the status is polled.
func (n *Node) findUnused(meta *fsm.Meta) {
	defer n.unused.searching.Store(false)
	startedAt, unused := time.Now(), map[string]bool{}
	for _, f := range meta.UniqueFields {
		if f.State == fsm.UniqueState_COMPLETE_INDEX && n.context.Err() == nil {
			used, err := n.HasEntries(f.Name)
			unused[f.Name] = !used && err == nil
		}
	}
	n.unused.found.Store(unused)
	if took := time.Since(startedAt); took > unusedWait {
		sleep(n.context, 100*took)
	}
}
