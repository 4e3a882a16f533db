//go:build linux

// This file is the second half of `onced-bench compare`. It kills, pauses or cuts off the leader of
// each system (a contender), and measures how long a client has to wait. Package measure does the
// timing. It needs a measure.Target: a client, and the functions that inject and heal the fault.

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/onced/onced/internal/tests/netns"
	"github.com/onced/onced/tools/chaos/fault"
	"github.com/onced/onced/tools/chaos/measure"
	"github.com/onced/onced/tools/cmd/onced-bench/peers"
	"github.com/onced/onced/tools/cmd/onced-bench/standings"
)

// failoverContender is the part of a contender that measures its failover.
type failoverContender interface {
	// failoverSetting returns a text that is printed below the tables. It names the settings that decide
	// when a new leader takes over, and what the client does until then. It is empty for a system with a
	// single node, which is not measured.
	failoverSetting() string
	// withFailoverCluster starts a cluster of its own for one kind of fault, passes it to run, and
	// stops it. It returns errFaultUnsupported if the system cannot have that fault.
	withFailoverCluster(ctx context.Context, dir, kind string, run measureFailovers) error
}

var errFaultUnsupported = errors.New("this fault is not made for this system")

// measureFailovers injects a fault at the leader several times, and measures what a client sees.
type measureFailovers func(measure.Target) error

const killLeader, pauseLeader, cutOffLeader = "kill-leader", "pause-leader", "cut-off-leader"

// whatHappens completes the heading of each fault's table.
var whatHappens = map[string]string{
	killLeader:   "the leader's process is killed",
	pauseLeader:  "the leader hangs",
	cutOffLeader: "the leader is cut off from its peers, but not from clients",
}

// failovers makes each fault several times in each system with several nodes, and prints what a
// client sees.
func (r *compareRun) failovers(ctx context.Context) error {
	for _, kind := range r.command.Faults {
		if kind == cutOffLeader {
			err := fault.Installed([]string{kind})
			if os.Geteuid() != 0 {
				err = errors.New("only root may make network namespaces")
			}
			if err != nil {
				fmt.Fprintf(r.to.out, "\n%s is not measured: %v\n", kind, err)
				continue
			}
		}
		if err := r.failoversOf(ctx, kind); err != nil {
			return err
		}
	}
	fmt.Fprintln(r.to.out)
	for _, system := range r.systems {
		if r.leftOut[system.name()] == nil && system.failoverSetting() != "" {
			fmt.Fprintf(r.to.out, "%s: %s\n", system.name(), system.failoverSetting())
		}
	}
	if len(r.outages) == 0 {
		fmt.Fprintln(r.to.out, "No failover was measured, so failover.csv has no rows. It is measured for onced, onced-http, etcd and nats.")
	}
	return r.write("failover.csv", func(w io.Writer) error { return standings.WriteFailovers(w, r.outages) })
}

// failoversOf prints the table of one kind of fault.
func (r *compareRun) failoversOf(ctx context.Context, kind string) error {
	var results []measure.Fault
	limit := r.command.lasts(kind) + measure.HealAfter
	for _, system := range r.systems {
		if r.leftOut[system.name()] != nil || system.failoverSetting() == "" {
			continue
		}
		fmt.Fprintf(r.to.progress, "%s: %s\n", kind, system.name())
		result, err := r.failover(ctx, system, kind)
		switch {
		case ctx.Err() != nil:
			return errors.Join(ctx.Err(), err)
		case errors.Is(err, errFaultUnsupported): // the system gets no row in this table
		case err != nil && (system.name() == oncedName || system.name() == plainName):
			return err
		case err != nil:
			r.leaveOut(system.name(), err)
		default:
			results = append(results, result)
			r.outages = append(r.outages, standings.Failover{
				Fault: whatHappens[kind], System: system.name(), Median: time.Duration(result.Gap.Median), Worst: time.Duration(result.Gap.Worst),
				Limit: limit,
			})
		}
	}
	if len(results) == 0 {
		return nil
	}
	fmt.Fprintf(r.to.out, "\nWhen %s. One client has 50 requests due a second.\n", whatHappens[kind])
	fmt.Fprintf(r.to.out, "The fault is ended after %v at the latest. A longer gap means that the client did not fail over.\n", limit)
	return measure.PrintFaults(r.to.out, "system", results)
}

// lasts returns how long a fault stays at least.
func (c *compareCommand) lasts(kind string) time.Duration {
	if kind == killLeader {
		return 0
	}
	return c.FaultDuration
}

// failover measures one system on a fresh cluster, which it removes.
func (r *compareRun) failover(ctx context.Context, system contender, kind string) (result measure.Fault, err error) {
	dir := filepath.Join(r.dir, system.name()+"-failover")
	if err := os.Mkdir(dir, 0o755); err != nil {
		return result, fmt.Errorf("make directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	err = system.withFailoverCluster(ctx, dir, kind, func(t measure.Target) (err error) {
		t.Timeout, t.Lasts = r.command.Timeout, r.command.lasts(kind)
		// Lose injects the fault Kills times, while the client sends requests.
		result, err = t.Lose(ctx, system.name(), r.command.Kills, r.to.progress)
		return err
	})
	return result, err
}

func (o *oncedContender) failoverSetting() string {
	if o.plain {
		return "--raft-profile lan; POST /create at the nodes in turn, and at the next node after a failure or 1 s"
	}
	return "--raft-profile lan; package client with all nodes, which claims and completes each key"
}

func (o *oncedContender) withFailoverCluster(ctx context.Context, dir, kind string, run measureFailovers) (err error) {
	c, err := fault.New(ctx, fault.Options{Binary: o.program, Dir: dir, Loopback: kind != cutOffLeader})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Stop(context.WithoutCancel(ctx))) }()
	if err := c.Start(ctx, o.flags...); err != nil {
		return err
	}
	if o.plain {
		return run(measure.TargetOf(c, kind, measure.HTTPClient(c)))
	}
	call, stopClient, err := measure.GoClient(c)
	if err != nil {
		return err
	}
	return errors.Join(run(measure.TargetOf(c, kind, call)), stopClient())
}

// A peerContender is a system that onced is compared with. Here "peer" does not mean a node of a cluster.
func (p *peerContender) failoverSetting() string { return p.peer.Failover }

func (p *peerContender) withFailoverCluster(ctx context.Context, dir, kind string, run measureFailovers) (err error) {
	var network *netns.Network
	var hosts *peers.Hosts
	if kind == cutOffLeader { // links can only be cut if each node has a network namespace
		if !p.peer.OnHosts { // its nodes cannot be started in namespaces
			return errFaultUnsupported
		}
		if network, err = netns.New(ctx, 3); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, network.Close()) }()
		hosts = &peers.Hosts{Dial: network.DialContext}
		for _, h := range network.Hosts {
			hosts.IPs, hosts.Start = append(hosts.IPs, h.IP), append(hosts.Start, h.Start)
		}
	}
	system, err := p.peer.StartOn(ctx, p.program, dir, hosts)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, system.Stop()) }()
	conn, err := system.ConnectAll(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	return run(measure.Target{
		Clients: []measure.Client{func(ctx context.Context, key string) error {
			_, _, err := conn.Create(ctx, key, []byte(`{"data":1}`))
			return rootCause(err)
		}},
		Calm:   system.AwaitCalm, // waits until the cluster is healthy
		Strike: func(ctx context.Context) (measure.Struck, error) { return injectAtLeader(ctx, system, network, kind) },
	})
}

// injectAtLeader injects a fault at the leader of a system other than onced. The result heals it.
func injectAtLeader(ctx context.Context, system *peers.System, network *netns.Network, kind string) (measure.Struck, error) {
	leader, err := system.Leader(ctx)
	if err != nil {
		return measure.Struck{}, err
	}
	if kind == cutOffLeader {
		host := network.Hosts[leader]
		cut, err := network.Cut(ctx, netns.Both(host, network.Others(host)...)...)
		return measure.Struck{Heal: cut.Heal}, err
	}
	inject := system.Kill
	if kind == pauseLeader {
		inject = system.Pause
	}
	undo, err := inject(leader)
	return measure.Struck{Heal: func(context.Context) error { return undo() }}, err
}

// rootCause returns the innermost cause of err, so that failures are counted by cause.
func rootCause(err error) error {
	if err == nil || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	for cause := err; cause != nil; cause = errors.Unwrap(cause) {
		err = cause
	}
	return measure.Failure(err.Error())
}
