package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/onced/onced/tools/cmd/onced-bench/peers"
	"github.com/onced/onced/tools/internal/rawhttp"
)

// contender is a system that `onced-bench compare` measures: onced, or another one such as etcd.
// Each round starts it afresh.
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
	failoverContender
}

// client is one connection to a contender. Only one goroutine may use it, but any may call abort.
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

// peerContender is a system other than onced, such as etcd. Package peers runs it.
type peerContender struct {
	peer    peers.Peer
	program string
	version string
	shared  int // connections to each node that all operations share; 0: each operation has its own
	system  *peers.System
}

func (p *peerContender) name() string   { return p.peer.Name }
func (p *peerContender) majority() bool { return p.peer.Majority }
func (p *peerContender) stop() error    { return p.system.Stop() }
func (p *peerContender) pids() []int    { return p.system.Pids() }
func (p *peerContender) nodes() int     { return p.system.Nodes() }

func (p *peerContender) setting() string {
	setting := p.peer.Setting
	if p.shared > 0 {
		setting += fmt.Sprintf("; %d connections a node, which all operations share", p.shared)
	}
	return setting + " (" + p.version + ")"
}

func (p *peerContender) start(ctx context.Context, dir string) (err error) {
	if p.system, err = p.peer.Start(ctx, p.program, dir); err == nil && p.shared > 0 {
		p.system.Share(p.shared)
	}
	return err
}

func (p *peerContender) dial(ctx context.Context, b *bench, node int) (client, error) {
	limit, cancel := context.WithTimeout(ctx, b.options.Timeout)
	defer cancel()
	c, err := p.system.Connect(limit, node)
	if err != nil {
		return client{}, err
	}
	o := &peerOperator{conn: c, generator: b.generator, timeout: b.options.Timeout, keys: uint64(b.options.Keys)}
	// abort has nothing to do: the context of each operation interrupts it.
	return client{create: o.create, replay: o.replay, record: o.record, abort: func() {}, hangUp: c.Close}, nil
}

// peerOperator runs operations on one connection to a system other than onced.
type peerOperator struct {
	conn      peers.Conn
	generator *generator
	timeout   time.Duration
	keys      uint64 // how many were stored for replay
	key       []byte // buffer of the current operation
	value     []byte // likewise
}

func (o *peerOperator) create(ctx context.Context, number uint64) (outcome, error) {
	created, result, err := o.run(ctx, number)
	if result == done && !created {
		return wrong, errors.New("a new key had a value")
	}
	return result, err
}

func (o *peerOperator) replay(ctx context.Context, number uint64) (outcome, error) {
	created, result, err := o.run(ctx, number%o.keys)
	if result == done && created {
		return wrong, errors.New("a recorded key had no value")
	}
	return result, err
}

func (o *peerOperator) record(ctx context.Context, number uint64) (outcome, error) {
	_, result, err := o.run(ctx, number)
	return result, err
}

// run creates key number and checks that it has the right value.
func (o *peerOperator) run(ctx context.Context, number uint64) (created bool, result outcome, err error) {
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	o.key = o.generator.appendKey(o.key[:0], number)
	o.value = o.generator.appendData(o.value[:0], number)
	kept, created, err := o.conn.Create(ctx, string(o.key), o.value)
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return false, timedOut, err
	case err != nil:
		return false, connectionError, err
	case !bytes.Equal(kept, o.value):
		return false, wrong, fmt.Errorf("kept %.200q, sent was %.200q", kept, o.value)
	}
	return created, done, nil
}

// dialAll returns n connections, spread evenly over the contender's nodes.
func (b *bench) dialAll(ctx context.Context, system contender, n int) ([]client, error) {
	var clients []client
	for i := range n {
		c, err := system.dial(ctx, b, i%system.nodes())
		if err != nil {
			for _, open := range clients {
				open.hangUp()
			}
			return nil, err
		}
		clients = append(clients, c)
	}
	return clients, nil
}

// replayKey returns the number of the key for replay number turn at a node. If there are several
// nodes, it is a key that was created through another node. For example, with three nodes, node 0
// created the keys 0, 3, 6 and so on. In turns 0 to 4 it replays 1, 2, 4, 5 and 7.
func replayKey(turn, node, nodes, keys uint64) uint64 {
	if nodes == 1 || keys < nodes {
		return turn % keys
	}
	others := nodes - 1
	group := turn / others % (keys / nodes) // a group has one key of each node
	creator := (node + 1 + turn%others) % nodes
	return group*nodes + creator
}

// compareCell measures one kind of work at one number of connections.
func (b *bench) compareCell(ctx context.Context, system contender, cellNumber int, work string, connections int) (cell, error) {
	clients, err := b.dialAll(ctx, system, connections)
	if err != nil {
		return cell{}, err
	}
	defer context.AfterFunc(ctx, func() {
		for _, c := range clients {
			c.abort()
		}
	})()
	from := time.Now().Add(b.options.Warmup)
	t := newTally(from, from.Add(b.options.Duration))
	var workers sync.WaitGroup
	for i, c := range clients {
		w := &worker{operate: c.create, tally: t, number: firstKeyNumber(cellNumber, i)}
		if work == workReplay {
			node, nodes, keys := uint64(i%system.nodes()), uint64(system.nodes()), uint64(b.options.Keys)
			w.number = uint64(i) * keys / uint64(connections) // each worker starts at another key
			w.operate = func(ctx context.Context, turn uint64) (outcome, error) {
				return c.replay(ctx, replayKey(turn, node, nodes, keys))
			}
		}
		workers.Go(func() {
			defer c.hangUp()
			w.closedLoop(ctx)
		})
	}
	spent, err := b.observe(ctx, t.from, t.to)
	workers.Wait()
	if err != nil {
		return cell{}, err
	}
	return b.report(work, connections, t, spent), nil
}

// createReplayKeysOn creates the keys for replays. With three nodes, key n goes through node n%3.
func (b *bench) createReplayKeysOn(ctx context.Context, system contender) error {
	const connections = 63 // divisible by the number of nodes
	b.recorded = make([][]byte, b.options.Keys)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	clients, err := b.dialAll(ctx, system, connections)
	if err != nil {
		return err
	}
	var workers sync.WaitGroup
	for i, c := range clients {
		workers.Go(func() {
			defer c.hangUp()
			for number := i; number < b.options.Keys; number += connections {
				if result, detail := c.record(ctx, uint64(number)); result != done {
					cancel(fmt.Errorf("create key %d: %w", number, detail))
					return
				}
			}
		})
	}
	workers.Wait()
	return context.Cause(ctx)
}
