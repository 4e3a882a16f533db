// This file is `onced-bench surge`: it starts each system, limits its CPU (throttle.go), sends it the
// load (surge_load.go), and prints the figures (surge_figures.go).

package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"runtime"
	"slices"
	"syscall"
	"time"

	"github.com/onced/onced/tools/cmd/onced-bench/peers"
	"github.com/onced/onced/tools/internal/rawhttp"
)

const etcdName = "etcd"

// surgeCommand overloads onced and etcd, one after the other.
type surgeCommand struct {
	clusterOptions
	surgePlan
	Systems []string `default:"onced,etcd" enum:"onced,etcd" help:"Systems: onced through a minimal HTTP client, and etcd through its own Go library."`
	CPU     float64  `name:"cpu" default:"0.15" help:"Cores that each node may use."`
	Etcd    string   `help:"Use this etcd server instead of the pinned version." placeholder:"FILE"`
	Tools   string   `default:".tools" help:"Where etcd is kept. If it is missing, it is built from the Go module proxy." placeholder:"DIR"`
}

// Help is the long text of --help.
func (*surgeCommand) Help() string {
	return `Callers arrive at random, whatever becomes of earlier ones, and each creates one key. A try times out after 5 s.
The caller then retries at the next node, for up to 30 s. It pauses for 0.5 s, or for Retry-After if that is longer, plus up to 1 s.
The load is 40 % of the capacity before and after the surge.

This is a scale model: one machine cannot overload three nodes that run freely. So each node is stopped whenever
it has used more than --cpu, as by the CPU limit of a container. It needs Linux, and an idle machine.`
}

func (c *surgeCommand) check() error {
	var b bounds
	b.durationWithin("--warmup", c.Warmup, time.Millisecond, maxPhase)
	b.durationWithin("--duration", c.Duration, time.Millisecond, maxPhase)
	b.durationWithin("--after", c.After, calmPeriod, maxPhase)
	b.within("--callers", int64(c.Callers), 1, 100_000)
	if !(c.Load > 1 && c.Load <= 10) {
		b.refuse("--load %v is no surge that can be measured: use more than 1, and at most 10", c.Load)
	}
	if !(c.CPU >= 0.05 && c.CPU <= 64) {
		b.refuse("--cpu %v is not within 0.05 and 64", c.CPU)
	}
	b.within("--batch", int64(c.Batch), 0, maxBatch)
	if c.Batch != 0 && slices.Contains(c.Systems, etcdName) {
		b.refuse("--batch is for onced: pass --systems onced")
	}
	if len(c.Systems) == 0 {
		b.refuse("no systems")
	}
	if c.Etcd != "" && !slices.Contains(c.Systems, etcdName) {
		b.refuse("--etcd has no effect: add etcd to --systems")
	}
	var files syscall.Rlimit
	if needed := uint64(c.Callers + clusterSize*maxIdle + 100); syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files) == nil && files.Cur < needed {
		b.refuse("--callers %d needs %d open files, and the limit is %d: lower --callers, or raise ulimit -n", c.Callers, needed, files.Cur)
	}
	if runtime.GOOS != "linux" {
		b.refuse("a surge can be measured on Linux only")
	}
	return b.err()
}

// Run measures each system on a fresh cluster, and prints a table.
func (c *surgeCommand) Run(ctx context.Context, to streams) error {
	if err := c.check(); err != nil {
		return err
	}
	var rows []surgeFigures
	for _, name := range c.Systems {
		with := c.withOnced
		if name == etcdName {
			with = c.withEtcd
		}
		err := with(ctx, to, func(system surgeTarget) error {
			fmt.Fprintf(to.progress, "%s: measuring for about %v\n", name, 3*c.Warmup+c.Duration+c.After)
			row, err := c.measure(ctx, system)
			if row.system = name; err == nil {
				rows = append(rows, row)
			}
			return err
		})
		if err != nil {
			return errors.Join(fmt.Errorf("%s: %w", name, err), printSurges(to.out, rows))
		}
	}
	return printSurges(to.out, rows)
}

// surgeTarget is a running cluster.
type surgeTarget struct {
	pids   []int
	create createAt
	term   func(context.Context) (uint64, error) // the highest Raft term of its nodes
}

// measure sends the load to a system, under the CPU limit.
func (c *surgeCommand) measure(ctx context.Context, system surgeTarget) (surgeFigures, error) {
	stopThrottle, err := startThrottle(c.CPU, system.pids)
	if err != nil {
		return surgeFigures{}, err
	}
	capacity := c.measureCapacity(ctx, system.create)
	firstTerm, err := system.term(ctx)
	if err == nil && capacity == 0 {
		err = errors.New("no create succeeds")
	}
	var figures surgeFigures
	if err == nil {
		figures = c.figures(capacity, c.sendLoad(ctx, system.create, capacity))
		figures.capacity *= float64(max(1, c.Batch))
	}
	longestStop, throttleErr := stopThrottle()
	if err := errors.Join(err, throttleErr, ctx.Err()); err != nil {
		return surgeFigures{}, err
	}
	if longestStop > maxStop {
		figures.doubts = append(figures.doubts, fmt.Sprintf("the CPU limit stopped a node for %v, which can cause an election", longestStop.Round(time.Millisecond)))
	}
	lastTerm, err := system.term(ctx)
	figures.elections = lastTerm - firstTerm
	return figures, err
}

// maxIdle is how many idle connections the callers keep to each node of onced.
const maxIdle = 600

func (c *surgeCommand) withOnced(ctx context.Context, to streams, use func(surgeTarget) error) error {
	return c.withCluster(ctx, to, func(cluster *localCluster) error {
		b := newBench(loadOptions{ValueBytes: c.ValueBytes}, cluster.addrs(), nil)
		if c.Batch != 0 {
			transport := &http.Transport{MaxIdleConnsPerHost: maxIdle}
			defer transport.CloseIdleConnections()
			return use(surgeTarget{pids: cluster.pids(), create: b.batchAt(transport, c.Batch), term: cluster.term})
		}
		var idle [clusterSize]chan *operator
		for node := range idle {
			idle[node] = make(chan *operator, maxIdle)
		}
		defer func() {
			for _, operators := range idle {
				for len(operators) > 0 {
					(<-operators).HangUp()
				}
			}
		}()
		create := func(ctx context.Context, node int, number uint64) (bool, time.Duration) {
			var o *operator
			select {
			case o = <-idle[node]:
			default:
				o = b.newOperator(rawhttp.New(b.addrs[node:node+1], 0, tryTimeout))
			}
			defer context.AfterFunc(ctx, o.Abort)()
			a, _, err := o.postCreate(ctx, number)
			select {
			case idle[node] <- o:
			default:
				o.HangUp()
			}
			return err == nil && a.Status == 201, a.RetryAfter
		}
		return use(surgeTarget{pids: cluster.pids(), create: create, term: cluster.term})
	})
}

func (c *surgeCommand) withEtcd(ctx context.Context, to streams, use func(surgeTarget) error) (err error) {
	etcd, err := peers.Find(etcdName)
	if err != nil {
		return err
	}
	fmt.Fprintln(to.progress, "finding etcd")
	program, err := etcd.Install(ctx, peers.Tools{
		Dir: c.Tools, Install: true, Programs: map[string]string{etcdName: c.Etcd},
		Warn: func(text string) { fmt.Fprintln(to.progress, "Warning:", text) },
	})
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp(c.Dir, "onced-bench-")
	if err != nil {
		return fmt.Errorf("make directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	system, err := etcd.Start(ctx, program, dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, system.Stop()) }()
	var conns [clusterSize]peers.Conn // all callers share them, as in compare
	for node := range conns {
		if conns[node], err = system.Connect(ctx, node); err != nil {
			return err
		}
		defer conns[node].Close()
	}
	keys := newGenerator(1, c.ValueBytes)
	create := func(ctx context.Context, node int, number uint64) (bool, time.Duration) {
		ctx, cancel := context.WithTimeout(ctx, tryTimeout)
		defer cancel()
		_, _, err := conns[node].Create(ctx, string(keys.appendKey(nil, number)), keys.appendData(nil, number))
		return err == nil, 0
	}
	return use(surgeTarget{pids: system.Pids(), create: create, term: system.Term})
}
