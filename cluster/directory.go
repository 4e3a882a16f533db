//go:build !wasip1

package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/logstore"
	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/cluster/raftfix"
	"github.com/onced/onced/cluster/state"
	"github.com/onced/onced/internal/durable"
)

const (
	logDir = "raft" // in the data directory
	// startedName is an empty file in the data directory. It exists once raft has stored something
	// there.
	startedName = "started"
)

// directory is the Platform of a real node: a data directory, and TCP. The simulation (tools/chaos)
// has another one, in memory.
type directory struct{ path string }

// DefaultPlatform returns what a node runs on unless Config.Platform is set.
func DefaultPlatform(c Config) Platform { return directory{c.DataDir} }

func (d directory) Dir(nodeID string) (*peer.Dir, error) {
	missing := func(name string) bool {
		_, err := os.Stat(filepath.Join(d.path, name))
		return errors.Is(err, fs.ErrNotExist)
	}
	// Preflight would be too late: if the identity is lost too, OpenDir writes a new one.
	if missing(logDir) && missing(stateDir) && !missing(startedName) {
		return nil, lostLogError(d.path, nodeID)
	}
	return peer.OpenDir(d.path, nodeID)
}

func (d directory) State(o state.Options) (*state.State, error) {
	return state.Open(filepath.Join(d.path, stateDir), o)
}

func (d directory) Log(o logstore.Options) (*logstore.Store, error) {
	return logstore.Open(filepath.Join(d.path, logDir), o)
}

func (d directory) Stable() (StableStore, error) {
	return logstore.OpenStable(filepath.Join(d.path, logDir))
}

func (d directory) Started() (bool, error) {
	_, err := os.Stat(filepath.Join(d.path, startedName))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("check data directory: %w", err)
	}
	return true, nil
}

func (d directory) MarkStarted() error {
	return durable.WriteFile(filepath.Join(d.path, startedName), nil)
}

// DiskFree agrees with df. Pebble knows the unit in which each system counts free blocks: on Linux it is
// f_frsize, which is 4 KiB on virtiofs, where f_bsize is 1 MiB.
func (d directory) DiskFree() *int64 {
	disk, err := vfs.Default.GetDiskUsage(d.path)
	if err != nil {
		return nil
	}
	return new(int64(disk.AvailBytes))
}

func (d directory) Files() []string {
	return append(logstore.Files(filepath.Join(d.path, logDir)), filepath.Join(d.path, stateDir))
}

func (directory) Listen() func(addr string) (net.Listener, error) { return nil } // nil: plain TCP

func (directory) Dial() func(ctx context.Context, addr string) (net.Conn, error) { return nil }

func (directory) RaftTransport(layer raft.StreamLayer, log hclog.Logger) raftfix.Carrier {
	return raftfix.NetworkTransport(layer, log)
}
