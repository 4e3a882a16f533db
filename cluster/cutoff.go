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
// The claim at n1 may have been applied before the links were lost. The attempt id then gets the caller
// the same grant from n2. Once n1 is connected again, it releases its claim only if nobody got that
// grant: abandon.go explains why that is safe.
//
// A retry with another attempt id does not get that grant. It finds the key in flight, until n1 is back
// or the lease ends. That happens if a proxy repeats a request at the gateway of another node.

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

// sendElsewhere tells a caller that knows other nodes to ask one of them.
func sendElsewhere(ctx context.Context) {
	if f, ok := ctx.Value(failoverKey{}).(*Failover); ok {
		f.gaveUp.Store(true)
	}
}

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
