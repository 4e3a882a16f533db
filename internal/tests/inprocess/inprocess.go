// Package inprocess starts real nodes in the process of a test. The tests of package cluster cannot
// use it, as it imports that package.
package inprocess

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/internal/tests/loopback"
)

// timeout limits a request, and the wait until a node is ready. A test that reaches it has failed.
const timeout = 30 * time.Second

// Configs returns the settings of a cluster of n nodes, with free addresses and empty directories.
// The nodes write their errors to the test's log.
func Configs(t testing.TB, n int) []cluster.Config {
	var peers []cluster.Peer
	for i, addr := range loopback.FreeFor(t, n) {
		peers = append(peers, cluster.Peer{ID: fmt.Sprintf("n%d", i+1), Addr: addr})
	}
	log := slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelError}))
	all := make([]cluster.Config, n)
	for i, p := range peers {
		all[i] = cluster.Config{NodeID: p.ID, RaftAddr: p.Addr, DataDir: t.TempDir(), HTTPAddr: "127.0.0.1:1", Log: log, RequestTimeout: timeout}
		if n > 1 {
			all[i].Peers = peers
		}
	}
	return all
}

// Start starts a node for each of configs, and waits until all are ready. They stop when the test ends.
func Start(t testing.TB, configs []cluster.Config) (nodes []*cluster.Node) {
	t.Helper()
	for _, cfg := range configs {
		node := Open(t, cfg)
		t.Cleanup(func() { Close(t, node) })
		nodes = append(nodes, node)
	}
	for _, node := range nodes {
		AwaitReady(t, node)
	}
	return nodes
}

// Open starts a node that the test closes itself.
func Open(t testing.TB, cfg cluster.Config) *cluster.Node {
	t.Helper()
	node, err := cluster.Open(context.Background(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	return node
}

func Close(t testing.TB, node *cluster.Node) {
	if err := node.Close(); err != nil {
		t.Errorf("close node: %v", err)
	}
}

func AwaitReady(t testing.TB, node *cluster.Node) {
	t.Helper()
	for deadline := time.Now().Add(timeout); node.Ready() != nil; time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("a node is not ready after %v: %v", timeout, node.Ready())
		}
	}
}
