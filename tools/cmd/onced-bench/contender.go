package main

import (
	"context"
	"encoding/json"
	"errors"

	library "github.com/onced/onced/client"
	"github.com/onced/onced/tools/internal/rawhttp"
)

// contender is a system that `onced-bench compare` measures: onced, or another one such as etcd.
// Each round starts it afresh. contender_peer.go has the other systems, and compare_cell.go the load.
type contender interface {
	name() string
	majority() bool  // whether responses are on the disks of a majority
	setting() string // its configuration, for the report
	expiry() string  // how its keys expire, for the report
	batch() string   // how one call stores many keys, for the report
	start(ctx context.Context, dir string) error
	stop() error
	pids() []int
	nodes() int
	// dial returns a connection to a node. It may connect only at the first operation.
	dial(ctx context.Context, b *bench, node int) (client, error)
	failoverContender // how to find its leader and make it fail: see failover.go
}

// client is one caller of a contender. Only one goroutine may use it, but any may call abort.
// Each operation gets a number, and makes a key and its value from that.
type client struct {
	create operation // stores a key, which must be new
	replay operation // repeats the create of a key, which must have its value
	record operation // stores a key for replay, before anything is measured
	abort  func()    // interrupts the operation in flight
	hangUp func()    // closes the connection
}

// oncedContender is a cluster of onced. All callers share one client of package client, which
// chooses the nodes itself. If plain is set, each has an HTTP connection to one node instead.
type oncedContender struct {
	program string
	flags   []string
	plain   bool
	cluster *localCluster
	library *library.Client
}

func (o *oncedContender) majority() bool { return true }
func (o *oncedContender) expiry() string { return "their resources stay" }
func (o *oncedContender) batch() string  { return "CreateResources" }
func (o *oncedContender) pids() []int    { return o.cluster.pids() }
func (o *oncedContender) nodes() int     { return clusterSize }

func (o *oncedContender) name() string {
	if o.plain {
		return plainName
	}
	return oncedName
}

func (o *oncedContender) setting() string {
	if o.plain {
		return "three nodes; POST /create from a minimal HTTP client, with one connection for each caller"
	}
	return "three nodes; CreateResource of one client of package client"
}

func (o *oncedContender) start(ctx context.Context, dir string) (err error) {
	if o.cluster, err = startCluster(ctx, o.program, dir, nil, o.flags); err != nil {
		return err
	}
	if o.library, err = library.New(library.Config{Nodes: o.cluster.addrs()}); err != nil {
		return errors.Join(err, o.cluster.stop())
	}
	return nil
}

func (o *oncedContender) stop() error {
	o.library.CloseIdleConnections()
	return o.cluster.stop()
}

func (o *oncedContender) dial(_ context.Context, b *bench, node int) (client, error) {
	if !o.plain {
		return b.callerOf(oncedConn{o.library}), nil
	}
	c := rawhttp.New(o.cluster.addrs()[node:node+1], 0, b.options.Timeout)
	operator := b.newOperator(c)
	return client{create: operator.create, replay: operator.replay, record: operator.record, abort: c.Abort, hangUp: c.HangUp}, nil
}

// oncedConn implements peers.Conn, so that the same code drives and checks every library.
type oncedConn struct{ library *library.Client }

func (oncedConn) Close() {} // other callers use the client too

func (c oncedConn) Create(ctx context.Context, key string, value []byte) ([]byte, bool, error) {
	result, err := c.library.CreateResource(ctx, json.RawMessage(value), library.CreateOptions{Key: key})
	if err != nil {
		return nil, false, err
	}
	return result.Data, !result.Replayed, nil
}
