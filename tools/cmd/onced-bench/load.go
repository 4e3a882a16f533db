package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"github.com/onced/onced/internal/cert"
)

// loadCommand drives a running cluster.
type loadCommand struct {
	Addrs []string `default:"127.0.0.1:8001,127.0.0.1:8002,127.0.0.1:8003" help:"HTTP addresses of the nodes, on loopback; connections are spread over them."`
	Pids  []int    `help:"The servers' process ids, to add up their CPU time."`
	TLS   string   `name:"tls" help:"Cluster file of nodes that speak TLS." placeholder:"FILE"`
	loadOptions
}

// Run drives the cluster. Refusals are part of the result. Wrong responses are an error.
func (l *loadCommand) Run(ctx context.Context, to streams) error {
	if err := errors.Join(l.check(), checkLoopback(l.Addrs), checkProcesses(l.Pids)); err != nil {
		return err
	}
	b := newBench(l.loadOptions, l.Addrs, l.Pids)
	if l.TLS != "" {
		file, err := cert.Read(l.TLS)
		if err != nil {
			return err
		}
		b.file, b.token = file, file.Secret()
	}
	failures, err := b.run(ctx, to)
	if err != nil {
		return err
	}
	if n := failures[string(wrong)]; n > 0 {
		return fmt.Errorf("%d wrong responses", n)
	}
	return nil
}

// bench runs the cells of one command, one after the other. A cell is one kind of work at one
// number of connections, such as replays at 64. It makes one line of the table.
type bench struct {
	options   loadOptions
	addrs     []string
	pids      []int
	dir       string     // on the disk of the servers, or empty
	generator *generator // makes the requests
	recorded  [][]byte   // responses to keys 0 and up, to compare replays with
	file      *cert.File // the CA and secret of a cluster that speaks TLS; nil for plain text
	token     string     // sent with each request, or empty

	responseBytes int // as in operator
}

func newBench(options loadOptions, addrs []string, pids []int) *bench {
	return &bench{
		options:   options,
		addrs:     addrs,
		pids:      pids,
		generator: newGenerator(rand.Uint64(), options.ValueBytes),
	}
}

// run runs every cell and prints each when it ends. It returns all failures. A cell
// without a success is an error.
func (b *bench) run(ctx context.Context, to streams) (map[string]int64, error) {
	print := tablePrinter(to.out)
	if b.options.JSON {
		print = jsonPrinter(to.out)
	}
	failures := make(map[string]int64)
	number := 0
	for _, work := range b.options.Work {
		if work == workReplay && b.recorded == nil {
			fmt.Fprintf(to.progress, "creating %d keys to replay\n", b.options.Keys)
			if err := b.createReplayKeys(ctx); err != nil {
				return nil, fmt.Errorf("create keys to replay: %w", err)
			}
		}
		for _, connections := range b.options.Connections {
			number++
			c, err := b.runCell(ctx, number, work, connections)
			if err != nil {
				return nil, fmt.Errorf("run %s at %d connections: %w", work, connections, err)
			}
			if err := print(c); err != nil {
				return nil, fmt.Errorf("print result: %w", err)
			}
			for kind, n := range c.Failures {
				failures[kind] += n
			}
			if c.FirstFailure != "" {
				fmt.Fprintf(to.progress, "%s at %d connections, first failure: %s\n", work, connections, c.FirstFailure)
			}
			if c.Operations == 0 {
				return nil, fmt.Errorf("run %s at %d connections: no operation succeeded", work, connections)
			}
		}
	}
	return failures, nil
}
