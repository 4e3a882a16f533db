// Package inprocess starts real nodes in the process of a test. The tests of package cluster cannot
// use it, as it imports that package. Within virtual.Test, the nodes are on the in-memory network.
package inprocess

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/cluster/logstore"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// timeout limits a request. A test that reaches it has failed.
const timeout = 30 * time.Second

// Configs returns the settings of a cluster of n nodes, with free addresses and empty directories.
// The nodes write their errors to the test's log.
func Configs(t testing.TB, n int) []cluster.Config {
	var peers []cluster.Peer
	for i := range n {
		peers = append(peers, cluster.Peer{ID: fmt.Sprintf("n%d", i+1), Addr: virtual.Addr(t)})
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
	if virtual.Active() && cfg.Platform == nil {
		cfg.Platform = virtualPlatform{cluster.DefaultPlatform(cfg)}
	}
	if virtual.Active() {
		// A node opens stable.db twice, and only closing the file releases the first lock. A process that a parallel
		// test has just forked keeps the file open until its exec. In virtual time, the node's wait of 1 s ends before that.
		syscall.ForkLock.RLock()
		defer syscall.ForkLock.RUnlock()
	}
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
	var err error
	defer func() {
		if err != nil {
			t.Log("the node is not ready:", err)
		}
	}()
	eventually.True(t, "a node to be ready", func() bool {
		err = node.Ready()
		return err == nil
	})
}

// virtualPlatform is a platform whose connections with peers are in memory.
type virtualPlatform struct{ cluster.Platform }

func (virtualPlatform) Listen() func(string) (net.Listener, error)            { return virtual.Listen }
func (virtualPlatform) Dial() func(context.Context, string) (net.Conn, error) { return virtual.Dial }

// Log opens a log with files of 1 MiB. A node fills two with zeros when it starts, and with the
// usual 16 MiB that takes longer than most tests.
func (p virtualPlatform) Log(o logstore.Options) (*logstore.Store, error) {
	o.SegmentBytes = 1 << 20
	return p.Platform.Log(o)
}
