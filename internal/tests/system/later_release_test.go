package system

import (
	"context"
	"log/slog"
	"strings"
	"testing"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/process"
	"github.com/onced/onced/internal/tests/released"
)

func TestANodeIsNotRestartedOnTheDataOfALaterRelease(t *testing.T) {
	t.Parallel()
	c := newProcesses(t, 1)
	p := c.nodes[0]
	// A later release begins by raising the feature level.
	node, err := cluster.Open(t.Context(), cluster.Config{NodeID: p.ID, DataDir: p.Dir, RaftAddr: p.Raft, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the node to be ready", func() bool { return node.Ready() == nil })
	ctx, cancel := context.WithCancel(t.Context())
	go func() { <-node.Fatal(); cancel() }()
	_, _ = node.Propose(ctx, &fsm.Command{Kind: fsm.Kind_FEATURE_LEVEL, Level: fsm.FeatureLevel + 1}) // this release cannot apply it
	_ = node.Close()

	c.run(p)
	c.awaitExit(0)
	if status := p.Cmd.ProcessState.ExitCode(); status != exitSettings || !strings.Contains(p.Log.String(), "a later release has written this") {
		t.Errorf("it exits with %d", status)
	}
}

func TestANodeOfAnOlderReleaseIsNotAdded(t *testing.T) {
	t.Parallel()
	released.Need(t)
	c, added := startProcesses(t, 1), newProcesses(t, 2)
	p := added.nodes[1]
	add := func() error {
		added.run(p, "--join", c.nodes[0].Raft)
		eventually.True(t, "n2 to wait", func() bool { return strings.Contains(p.Log.String(), "onced node add n2") })
		_, _, err := operate(t, nil, "node", "add", p.ID, p.Raft, "--addr", c.nodes[0].HTTP)
		return err
	}
	added.binary = ofRelease(released.Named("0.3.0"))
	if err := add(); err == nil || !strings.Contains(err.Error(), "n2 runs an older release") {
		t.Fatalf("it is added with %v", err)
	}
	if n := c.metrics(0)["onced_members"]; n != 1 {
		t.Errorf("the cluster has %v nodes", n)
	}
	// What the error advises.
	p.Kill()
	added.binary, p.Dir, p.Process = binary, t.TempDir(), process.Process{}
	if err := add(); err != nil {
		t.Error(err)
	}
}
