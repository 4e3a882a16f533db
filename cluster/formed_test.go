package cluster

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// callsThatNeedACluster returns a call of each kind at n.
func callsThatNeedACluster(n *Node) map[string]func(context.Context) error {
	return map[string]func(context.Context) error{
		"AwaitState": n.AwaitState, "ReadBarrier": n.ReadBarrier, "Barrier": n.Barrier,
		"Begin": func(ctx context.Context) error {
			_, err := n.Begin(ctx, claimOf("k", "", time.Minute, fsm.OnLapse_BLOCK), 0)
			return err
		},
		"Propose": func(ctx context.Context) error {
			_, err := n.Propose(ctx, tokenOf("a", "shop"))
			return err
		},
		"RemoveNode": func(ctx context.Context) error { return n.RemoveNode(ctx, "n3") },
	}
}

func wantNotFormed(t *testing.T, call string, err, reason error) {
	t.Helper()
	if unformed, ok := errors.AsType[*NotFormedError](err); !ok || !errors.Is(err, ErrUnavailable) || unformed.Reason.Error() != reason.Error() {
		t.Errorf("%s: got %v, want %v", call, err, reason)
	}
}

func TestANodeThatHasLostItsDiskSaysAtOnceWhyItCannotServe(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(*testCluster){
		"with its old peers": func(c *testCluster) { c.dirs[2] = c.t.TempDir(); c.start(2) },
		"to join":            func(c *testCluster) { c.startToJoin(2) },
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c := startCluster(t, 3, nil)
				c.stop(2)
				start(c)
				defer c.stop(2) // its state never equals that of the others
				n := c.nodes[2]
				eventually.True(t, "the advice", func() bool { return strings.Contains(n.Ready().Error(), "`onced node ") })
				for name, call := range callsThatNeedACluster(n) {
					var failover Failover
					began := time.Now()
					wantNotFormed(t, name, call(failover.Context(t.Context())), n.Ready())
					if took := time.Since(began); took > 0 || !failover.GaveUp() {
						t.Errorf("%s took %v. The caller is sent to another node: %t", name, took, failover.GaveUp())
					}
				}
				_, err := n.Lookup("default", "k")
				wantNotFormed(t, "Lookup", err, n.Ready())
			})
		})
	}
}

func TestAtAFirstStartACallWaitsForTheOtherNodes(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		c.start(0)
		c.start(1)
		n := c.nodes[0]
		for name, call := range callsThatNeedACluster(n) {
			err := call(within(t, 3*time.Second))
			wantNotFormed(t, name, err, n.Ready())
		}
		done := make(chan error, 1)
		go func() { done <- n.ReadBarrier(t.Context()) }()
		time.Sleep(2 * time.Second)
		c.start(2)
		if err := <-done; err != nil {
			t.Errorf("a call that came 2 s before the last node: %v", err)
		}
	})
}
