package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/onced/onced/tools/cmd/onced-bench/peers"
)

// peerContender is a system other than onced, such as etcd. Package peers runs it.
// contender.go explains the methods.
type peerContender struct {
	peer    peers.Peer
	program string
	version string
	shared  int // connections to each node that all operations share; 0: each operation has its own
	system  *peers.System
}

func (p *peerContender) name() string   { return p.peer.Name }
func (p *peerContender) majority() bool { return p.peer.Majority }
func (p *peerContender) expiry() string { return p.peer.Expiry }
func (p *peerContender) batch() string  { return p.peer.Batch }
func (p *peerContender) stop() error    { return p.system.Stop() }
func (p *peerContender) pids() []int    { return p.system.Pids() }
func (p *peerContender) nodes() int     { return p.system.Nodes() }

func (p *peerContender) setting() string {
	setting := p.peer.Setting
	if p.peer.Shared && p.shared > 0 {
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
	return b.callerOf(c), nil
}

// callerOf returns one caller of a library.
func (b *bench) callerOf(c peers.Conn) client {
	o := &libraryOperator{conn: c, generator: b.generator, timeout: b.options.Timeout, keys: uint64(b.options.Keys)}
	// abort has nothing to do: the context of each operation interrupts it.
	caller := client{create: o.create, replay: o.replay, record: o.record, abort: func() {}, hangUp: c.Close}
	if b.options.batch != 0 {
		caller.create = b.createBatch(c)
	}
	return caller
}

// libraryOperator runs the operations of one caller through a system's library.
type libraryOperator struct {
	conn      peers.Conn
	generator *generator
	timeout   time.Duration
	keys      uint64 // how many were stored for replay
	key       []byte // buffer of the current operation
	value     []byte // likewise
}

var errNotNew = errors.New("a new key had a value, or the library retried after a stall")

func (o *libraryOperator) create(ctx context.Context, number uint64) (outcome, error) {
	created, result, err := o.run(ctx, number)
	if result == done && !created {
		return wrong, errNotNew
	}
	return result, err
}

func (o *libraryOperator) replay(ctx context.Context, number uint64) (outcome, error) {
	created, result, err := o.run(ctx, number%o.keys)
	if result == done && created {
		return wrong, errors.New("a recorded key had no value")
	}
	return result, err
}

func (o *libraryOperator) record(ctx context.Context, number uint64) (outcome, error) {
	_, result, err := o.run(ctx, number)
	return result, err
}

// run creates key number and checks that it has the right value.
func (o *libraryOperator) run(ctx context.Context, number uint64) (created bool, result outcome, err error) {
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
