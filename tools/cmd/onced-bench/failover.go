//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/onced/onced/tools/chaos/fault"
	"github.com/onced/onced/tools/chaos/measure"
)

// failingOver is the part of a contender that measures its failover.
type failingOver interface {
	// failoverSetting says when a new leader takes over, and what the client does until
	// then. It is empty for a single node.
	failoverSetting() string
	// lose runs a cluster of its own, which loses its leader. It does not need start.
	lose(ctx context.Context, dir string, run measureLosses) error
}

// measureLosses takes the leader away from a cluster several times, and measures how long no new
// key is accepted.
type measureLosses func(measure.Target) error

// failovers kills the leader of each system with several nodes, several times, and prints
// how long no new key was accepted.
func (r *comparing) failovers(ctx context.Context) error {
	var results []measure.Fault
	var settings string
	for _, system := range r.systems {
		if r.leftOut[system.name()] != nil || system.failoverSetting() == "" {
			continue
		}
		fmt.Fprintf(r.to.progress, "failover: %s\n", system.name())
		result, err := r.failover(ctx, system)
		switch {
		case ctx.Err() != nil:
			return errors.Join(ctx.Err(), err)
		case err != nil && system.name() == oncedName:
			return err
		case err != nil:
			r.leaveOut(system.name(), err)
			continue
		}
		results = append(results, result)
		settings += fmt.Sprintf("%s: %s\n", system.name(), system.failoverSetting())
	}
	if len(results) == 0 {
		return nil
	}
	fmt.Fprint(r.to.out, "\nThe time without a new key when the leader's process is killed. One client has 50 requests due a second.\n\n")
	if err := measure.PrintFaults(r.to.out, "system", results); err != nil {
		return err
	}
	_, err := fmt.Fprintf(r.to.out, "\n%s", settings)
	return err
}

// failover measures one system on a fresh cluster, which it removes.
func (r *comparing) failover(ctx context.Context, system contender) (result measure.Fault, err error) {
	dir := filepath.Join(r.dir, system.name()+"-failover")
	if err := os.Mkdir(dir, 0o755); err != nil {
		return result, fmt.Errorf("make directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	err = system.lose(ctx, dir, func(t measure.Target) (err error) {
		t.Timeout = r.command.Timeout
		result, err = t.Lose(ctx, system.name(), r.command.Kills, r.to.progress)
		return err
	})
	return result, err
}

func (o *oncedContender) failoverSetting() string {
	return "--raft-profile lan; package client with all nodes, which claims and completes each key"
}

func (o *oncedContender) lose(ctx context.Context, dir string, run measureLosses) (err error) {
	c, err := fault.New(ctx, fault.Options{Binary: o.program, Dir: dir, Loopback: true})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Stop(context.WithoutCancel(ctx))) }()
	if err := c.Start(ctx, o.flags...); err != nil {
		return err
	}
	var nodes []string
	for _, m := range c.Nodes {
		nodes = append(nodes, m.HTTPAddr)
	}
	call, err := measure.GoClient(nodes)
	if err != nil {
		return err
	}
	t := measure.TargetOf(c, "kill-leader")
	t.Clients, t.Bound = []measure.Client{call}, false
	return run(t)
}

func (p *peerContender) failoverSetting() string { return p.peer.Failover }

func (p *peerContender) lose(ctx context.Context, dir string, run measureLosses) (err error) {
	system, err := p.peer.Start(ctx, p.program, dir)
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
			return reasonOf(err)
		}},
		Calm: system.AwaitCalm,
		Strike: func(ctx context.Context) (int, func(context.Context) error, error) {
			leader, restart, err := system.KillLeader(ctx)
			return leader, func(context.Context) error { return restart() }, err
		},
	})
}

// reasonOf returns an error that is counted by its root cause.
func reasonOf(err error) error {
	if err == nil || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	for cause := err; cause != nil; cause = errors.Unwrap(cause) {
		err = cause
	}
	return measure.Failure(err.Error())
}
