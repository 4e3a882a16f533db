package main

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// compareCell measures one cell of `onced-bench compare`: one kind of work, new keys or replays, at
// one number of connections. Each connection has a worker, which runs one operation after another
// (closedLoop). It passes w.number to the first, and counts up from there.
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
	t := newTally(from, from.Add(b.options.Duration)) // counts the results in this time
	var workers sync.WaitGroup
	for i, c := range clients {
		w := &worker{operate: c.create, tally: t, number: firstKeyNumber(cellNumber, i)} // keys that nobody else uses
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
	spent, err := b.observe(ctx, t.from, t.to) // waits until t.to, and returns the CPU time used
	workers.Wait()
	if err != nil {
		return cell{}, err
	}
	t.operations *= int64(max(1, b.options.batch))
	return b.report(work, connections, t, spent), nil
}

// awaitExpiry proves that keys expire in a system: the first key of the first cell must become new again.
func (b *bench) awaitExpiry(ctx context.Context, system contender) error {
	c, err := system.dial(ctx, b, 0)
	if err != nil {
		return err
	}
	defer c.hangUp()
	for deadline := time.Now().Add(b.options.Timeout); ; time.Sleep(pauseAfterError) {
		result, detail := c.create(ctx, firstKeyNumber(1, 0))
		if result == done {
			return nil
		}
		if ctx.Err() != nil || time.Now().After(deadline) {
			return fmt.Errorf("the first key has not expired: %w", detail)
		}
	}
}

// replayKey returns the number of the key for replay number turn at a node. If there are several
// nodes, it is a key that was created through another node, as a retry may reach any. For example,
// with three nodes, node 0 created the keys 0, 3, 6 and so on. In turns 0 to 4 it replays 1, 2, 4, 5
// and 7. After the last key it begins again.
func replayKey(turn, node, nodes, keys uint64) uint64 {
	if nodes == 1 || keys < nodes {
		return turn % keys
	}
	others, groups := nodes-1, keys/nodes // a group has one key of each node: 0 to 2, 3 to 5, and so on
	group := turn / others % groups
	creator := (node + 1 + turn%others) % nodes
	return group*nodes + creator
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
