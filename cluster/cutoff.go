package cluster

import (
	"context"
	"sync/atomic"
	"time"
)

// A node that is cut off from its peers still answers its callers, but commits nothing. It cannot
// know whether the others have a majority, so a command normally waits there for 10 s. A caller
// that knows other nodes says so (Failover), and then gets its error after 1 s:
//
//	0.0 s   n1 loses its links to n2 and n3, and takes a claim
//	0.4 s   n2 and n3 have a leader
//	0.5 s   n1 has heard no leader for too long: it is cut off
//	1.0 s   n1 gives up, and the caller sends the claim to n2, with the same attempt id
//
// Without a majority anywhere, the caller spends 1 s at each node in turn, until it times out. A
// node whose commits are only slow is not cut off, and keeps the command.
//
// The attempt id tells the cluster that both claims are from the same caller. The claim at n1 may have
// been applied, so n1 tries to release it once it is connected again (abandon.go). That never takes
// away the grant that the caller got from n2:
//
//   - If n1's claim came first, n2 repeated that grant. The record is then marked as answered, and
//     the state machine refuses the release.
//   - If n2's claim came first, the record has n2's request id, and n1 leaves it alone.
//   - If n1's release came before n2's claim, n2 made a new grant with a higher fence.
//
// If a proxy repeats the request at the gateway of n2, it has another attempt id. If n1's claim was
// applied, that request finds the key in flight, until n1 is back or the lease ends.

// failoverAfter is how long a command waits at least before the node sends its caller elsewhere.
// Most elections are over by then.
const failoverAfter = time.Second

// Failover tracks one request of a caller that can ask another node. The zero value is ready for use.
type Failover struct{ gaveUp atomic.Bool }

type failoverKey struct{}

// Context returns a context for the calls of the request. With it, Begin, Propose and Barrier fail
// after 1 s if the node is cut off.
func (f *Failover) Context(ctx context.Context) context.Context {
	return context.WithValue(ctx, failoverKey{}, f)
}

// WithoutFailover returns a context whose calls wait at this node for their full time. It is for a
// request that has its grant: no other node can take that over.
func WithoutFailover(ctx context.Context) context.Context {
	return context.WithValue(ctx, failoverKey{}, nil)
}

// GaveUp reports whether a call has ended early because the node is cut off.
func (f *Failover) GaveUp() bool { return f.gaveUp.Load() }

// untilCutOff returns a context that ends when the caller should ask another node. For a caller
// that knows no other, it returns ctx.
func (cm *committer) untilCutOff(ctx context.Context) (_ context.Context, stop func()) {
	f, ok := ctx.Value(failoverKey{}).(*Failover)
	if !ok {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	watch := time.AfterFunc(failoverAfter, func() {
		for range every(ctx, pingInterval) {
			if cm.cutOff() {
				f.gaveUp.Store(true)
				cancel()
			}
		}
	})
	return ctx, func() { watch.Stop(); cancel() }
}
