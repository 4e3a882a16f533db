package cluster

import (
	"context"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/onced/onced/cluster/rpc"
	"github.com/onced/onced/fsm"
)

// A caller sends its completion again after 5 s, although the first copy may wait for 10 s, or be stored already. If each
// copy of a large one were written, other completions would wait until they are repeated too, and the log would never catch
// up. So a repeat is not written: a node confirms it if the first copy is stored, and the leader joins it to one that waits.

// confirmStored returns the outcome of a large completion that is stored already. For any other command it returns nil.
func (n *Node) confirmStored(ctx context.Context, c *fsm.Command) (*fsm.Outcome, error) {
	if c.Kind != fsm.Kind_COMPLETE || c.SizeVT() <= largeCompletion || n.recordCompletedBy(c) == nil {
		return nil, nil
	}
	if n.ReadBarrier(ctx) != nil { // this node may have missed that the key was forgotten since
		return nil, &unavailable{maybeApplied: true}
	}
	if rec := n.recordCompletedBy(c); rec != nil {
		return &fsm.Outcome{Code: fsm.Code_OK, Record: rec, Time: n.Now()}, nil
	}
	return nil, nil
}

// recordCompletedBy returns this node's record of the key of c, if a copy of c has completed it.
func (n *Node) recordCompletedBy(c *fsm.Command) *fsm.Record {
	if loading, _, _ := n.state.Loading(); loading { // a lookup would wait
		return nil
	}
	if rec, err := n.Lookup(c.Namespace, c.Key); err == nil && rec.CompletedBy(c) { // after an error, the log decides
		return rec
	}
	return nil
}

// repeats has the large completions that the leader has queued or is committing. The zero value is ready for use.
type repeats struct {
	mu     sync.Mutex
	joined map[completion][]func(rpc.Result) // the callers that wait for the result of the first copy
}

// completion is equal for all copies of a COMPLETE.
type completion struct {
	key    fsm.Key
	fence  uint64
	digest string // of the response
}

// join reports whether pr repeats a large completion that is on its way, whose result pr then gets.
// Otherwise the caller must queue pr, or give it a result.
func (r *repeats) join(pr *proposal) bool {
	if laneOf(pr.command) != resultLane {
		return false
	}
	c, err := fsm.CheckCommand(pr.command)
	if err != nil || len(c.Response.GetDigest()) == 0 {
		return false
	}
	id := completion{fsm.Key{Namespace: c.Namespace, Key: c.Key}, c.Fence, string(c.Response.Digest)}
	r.mu.Lock()
	defer r.mu.Unlock()
	if others, ok := r.joined[id]; ok {
		r.joined[id] = append(others, pr.done)
		return true
	}
	if r.joined == nil {
		r.joined = map[completion][]func(rpc.Result){}
	}
	r.joined[id] = nil
	first := pr.done
	pr.done = func(result rpc.Result) {
		r.finish(id, result)
		first(result)
	}
	return false
}

// finish gives the result of the first copy to those that have joined it.
func (r *repeats) finish(id completion, result rpc.Result) {
	r.mu.Lock()
	joined := r.joined[id]
	delete(r.joined, id)
	r.mu.Unlock()
	for _, done := range joined { // each caller owns its outcome
		done(rpc.Result{Verdict: result.Verdict, Index: result.Index, Outcome: proto.CloneOf(result.Outcome)})
	}
}
