package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/onced/onced/tools/chaos/fault"
	"github.com/onced/onced/tools/chaos/history"
	"github.com/onced/onced/tools/internal/wait"
)

// failLeadersUntilDone injects one fault after the other until ctx ends, and returns their number. It
// completes the last one, so the cluster is healthy afterwards.
func failLeadersUntilDone(ctx context.Context, cluster *fault.Cluster, out io.Writer) (faults int, err error) {
	lasting := context.WithoutCancel(ctx)
	for startedAt := time.Now(); ; faults++ {
		kind := leaderFaults[faults%len(leaderFaults)]
		f, err := beginFailover(ctx, cluster, kind, startedAt)
		if err != nil && ctx.Err() != nil {
			return faults, nil
		}
		if err == nil {
			err = f.finish(lasting, f.firstRead)
		}
		if err != nil {
			return faults, fmt.Errorf("%s: %w", kind.label, err)
		}
		if faults == 0 {
			printFailoverHeading(out)
		}
		f.print(out)
	}
}

// firstRead returns when a surviving node serves a linearizable read. Like a create, that needs a leader
// with a quorum, but it stores nothing that the user's program could find.
func (f *failover) firstRead(ctx context.Context) (history.Nano, error) {
	survivor := f.cluster.Nodes[slices.IndexFunc(f.cluster.Nodes, func(n *fault.Node) bool { return n.ID != f.from })]
	for {
		_, err := survivor.Call(ctx, http.MethodGet, "/v1/keys?state=blocked&limit=1", "")
		if err == nil && f.hasSuccessor(ctx, survivor) {
			return f.now(), nil
		}
		if wait.For(ctx, 10*time.Millisecond) != nil {
			return 0, fmt.Errorf("no node took over from %s within %v", f.from, failoverWithin)
		}
	}
}

// hasSuccessor reports whether n knows a new leader. After SIGSTOP, the old one can run on for a moment.
func (f *failover) hasSuccessor(ctx context.Context, n *fault.Node) bool {
	var status clusterStatus
	err := (&statusClient{n.Client}).get(ctx, n.API()+"/v1/cluster/leader", &status)
	return err == nil && status.Leader != f.from
}
