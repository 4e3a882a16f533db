package simulation

import (
	"context"
	"log/slog"
	"net"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/cluster/logstore"
	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/cluster/raftfix"
	"github.com/onced/onced/cluster/state"
)

// platform implements cluster.Platform, through which a node reaches its disk and the network. It
// gives the node of one process the simulated ones.
type platform struct {
	*disk
	process *process
}

var _ cluster.Platform = platform{}

// Dir implements cluster.Platform.
func (pl platform) Dir(nodeID string) (*peer.Dir, error) {
	return peer.NewDir(pl.process.host.name, nodeID, pl.savedIdentity(), pl.disk)
}

// Preflight implements cluster.Platform. The node makes the same checks when it opens the simulated stores.
func (platform) Preflight(string, bool, *slog.Logger) error { return nil }

// State implements cluster.Platform.
func (pl platform) State(o state.Options) (*state.State, error) {
	o.Disk = stores{pl.disk, pl.process.host.world.violate}
	onApply := o.OnApply
	o.OnApply = func(took time.Duration) {
		onApply(took)
		select {
		case pl.process.applied <- struct{}{}:
		default:
		}
	}
	return state.Open("state", o)
}

// Log implements cluster.Platform.
func (pl platform) Log(o logstore.Options) (*logstore.Store, error) {
	onStore := func(e *raft.Log) { // raftChecks compares what the hosts have stored
		if !isClosed(pl.process.dead) {
			pl.process.host.world.raftChecks.stored(pl.process.host.name, e)
			if e.Type == raft.LogConfiguration {
				pl.process.host.world.noteStep(step{host: pl.process.host.name, entries: []*raft.Log{e}, stored: true})
			}
		}
	}
	return logstore.New(logStore{pl.disk, onStore}, highWaterFile{pl.disk}, o)
}

// Stable implements cluster.Platform.
func (pl platform) Stable() (cluster.StableStore, error) { return stable{pl.disk}, nil }

// DiskFree implements cluster.Platform.
func (pl platform) DiskFree() *int64 { return nil }

func (pl platform) Files() []string { return nil }

// Listen implements cluster.Platform.
func (pl platform) Listen() func(string) (net.Listener, error) {
	return func(addr string) (net.Listener, error) {
		p := pl.process
		p.port = p.host.world.net.listen(p.host.name, addr, p.dead)
		return p.port, nil
	}
}

// Dial implements cluster.Platform.
func (pl platform) Dial() func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		p := pl.process
		return p.host.world.net.dial(ctx, p.host.name, addr, p.dead)
	}
}

// RaftTransport implements cluster.Platform.
func (pl platform) RaftTransport(layer raft.StreamLayer, _ hclog.Logger) raftfix.Carrier {
	return newRaftTransport(pl.process.host, pl.process.port, layer)
}
