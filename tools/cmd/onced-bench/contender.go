package main

import (
	"context"

	"github.com/onced/onced/tools/internal/rawhttp"
)

// contender is a system that `onced-bench compare` measures: onced, or another one such as etcd.
// Each round starts it afresh. contender_peer.go has the other systems, and compare_cell.go the load.
type contender interface {
	name() string
	majority() bool  // whether answers are on the disks of a majority
	setting() string // its configuration, for the report
	start(ctx context.Context, dir string) error
	stop() error
	pids() []int
	nodes() int
	// dial returns a connection to a node. It may connect only at the first operation.
	dial(ctx context.Context, b *bench, node int) (client, error)
	failoverContender // how to find its leader and make it fail: see failover.go
}

// client is one connection to a contender. Only one goroutine may use it, but any may call abort.
// Each operation gets a number, and makes a key and its value from that.
type client struct {
	create operation // stores a key, which must be new
	replay operation // repeats the create of a key, which must have its value
	record operation // stores a key for replay, before anything is measured
	abort  func()    // interrupts the operation in flight
	hangUp func()    // closes the connection
}

type oncedContender struct {
	program string
	flags   []string
	cluster *localCluster
}

func (o *oncedContender) name() string    { return oncedName }
func (o *oncedContender) majority() bool  { return true }
func (o *oncedContender) setting() string { return "three nodes; POST /create" }
func (o *oncedContender) stop() error     { return o.cluster.stop() }
func (o *oncedContender) pids() []int     { return o.cluster.pids() }
func (o *oncedContender) nodes() int      { return clusterSize }

func (o *oncedContender) start(ctx context.Context, dir string) (err error) {
	o.cluster, err = startCluster(ctx, o.program, dir, "", nil, o.flags)
	return err
}

func (o *oncedContender) dial(_ context.Context, b *bench, node int) (client, error) {
	c := rawhttp.New(o.cluster.addrs()[node:node+1], 0, b.options.Timeout)
	operator := b.newOperator(c)
	return client{create: operator.create, replay: operator.replay, record: operator.record, abort: c.Abort, hangUp: c.HangUp}, nil
}
