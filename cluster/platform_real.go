//go:build !wasip1

package cluster

import (
	"context"
	"net"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/datadir"
	"github.com/onced/onced/cluster/raftfix"
)

// DefaultPlatform returns what a node runs on unless Config.Platform is set.
func DefaultPlatform(c Config) Platform { return realPlatform{datadir.Path(c.DataDir)} }

// realPlatform is a data directory, and TCP.
type realPlatform struct{ datadir.Path }

func (p realPlatform) Stable() (StableStore, error) { return p.Path.Stable() }

func (realPlatform) Listen() func(addr string) (net.Listener, error) { return nil } // nil: plain TCP

func (realPlatform) Dial() func(ctx context.Context, addr string) (net.Conn, error) { return nil }

func (realPlatform) RaftTransport(layer raft.StreamLayer, log hclog.Logger) raftfix.Carrier {
	return raftfix.NetworkTransport(layer, log)
}
