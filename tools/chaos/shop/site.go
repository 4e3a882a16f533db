//go:build linux

package shop

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/tools/chaos/node"
	"github.com/onced/onced/tools/internal/child"
	"github.com/onced/onced/tools/internal/wait"
)

// site has the processes of a shop: the nodes, two gateways, and the service behind them. It kills
// and pauses them, and restores the cluster from backups. Each process is a node.Node, whatever
// program it runs.
type site struct {
	Config                            // has Name, Cluster, Dir, Service, Flags and Length (shop.go)
	gateways  []string                // addresses
	processes map[string][]*node.Node // by kind: node, gateway or service

	// A backup or a restore locks maintenance, since it needs all nodes and gateways. Faults of those
	// hold a read lock.
	maintenance sync.RWMutex
	restores    atomic.Int64 // how many have begun

	mu    sync.Mutex
	count map[string]int // how often each thing happened
}

// tally counts an event for the report.
func (s *site) tally(what string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.count[what]++
}

// open starts the service and two gateways. The nodes run already. settings is the content of the
// gateways' YAML file. backend is the address of a server in this process, which the service calls.
func (s *site) open(ctx context.Context, settings, backend string) error {
	s.processes = map[string][]*node.Node{}
	var nodes []string
	for _, n := range s.Cluster.Nodes {
		nodes = append(nodes, n.HTTPAddr)
		s.processes["node"] = append(s.processes["node"], n.Node)
	}
	file := filepath.Join(s.Dir, "gateway.yaml")
	addrs, err := loopback.Free(3)
	if err = errors.Join(err, os.WriteFile(file, []byte(settings), 0o600)); err != nil {
		return err
	}
	service := addrs[0]
	s.gateways = addrs[1:]
	err = s.start(ctx, "service", service, append(slices.Clone(s.Service), s.Name, service, backend))
	for _, addr := range s.gateways {
		if err == nil {
			err = s.start(ctx, "gateway", addr, append([]string{s.onced(), "gateway", "--listen", addr, "--nodes", strings.Join(nodes, ","),
				"--upstream", "http://" + service, "--service", "shop", "--gateway-lease", gatewayLease.String(), "--config", file}, s.Flags...))
		}
	}
	return err
}

func (s *site) onced() string { return s.Cluster.Nodes[0].Binary }

// start starts a process, and waits until it listens at addr.
func (s *site) start(ctx context.Context, kind, addr string, command []string) error {
	process := node.New(node.Config{ID: kind + " " + addr, Binary: command[0], Args: command[1:], Log: filepath.Join(s.Dir, kind+".log")})
	s.processes[kind] = append(s.processes[kind], process)
	if err := process.Start(); err != nil {
		return err
	}
	for end := time.Now().Add(overtime); process.Up() && time.Now().Before(end) && ctx.Err() == nil; {
		if conn, err := net.Dial("tcp", addr); err == nil {
			return conn.Close()
		}
		_ = wait.For(ctx, 20*time.Millisecond)
	}
	output, err := process.Said(0) // its log, from the start
	return errors.Join(fmt.Errorf("the %s does not listen: %s", kind, strings.TrimSpace(output)), err, ctx.Err())
}

// close ends the processes that open has started.
func (s *site) close() {
	for _, process := range slices.Concat(s.processes["gateway"], s.processes["service"]) {
		_ = process.Kill(context.Background()) // nobody needs it any more
	}
}

// injectFaults kills random processes of a kind, one at a time, and starts each again within maxDown.
// Every third time it pauses the process instead.
func (s *site) injectFaults(ctx context.Context, kind string, maxDown time.Duration) {
	for i := 0; ; i++ {
		_ = wait.For(ctx, randomTime(500*time.Millisecond, 3*time.Second))
		if ctx.Err() != nil {
			return
		}
		onlyPause := i%3 == 1
		if err := s.injectFault(ctx, kind, onlyPause, randomTime(0, maxDown)); err != nil {
			s.tally(err.Error())
		}
	}
}

func (s *site) injectFault(ctx context.Context, kind string, onlyPause bool, length time.Duration) error {
	if kind != "service" {
		s.maintenance.RLock()
		defer s.maintenance.RUnlock()
	}
	process := s.processes[kind][rand.IntN(len(s.processes[kind]))]
	how, inject, heal := "killed", func() error { return process.Kill(context.WithoutCancel(ctx)) }, process.Start
	if onlyPause {
		how, inject, heal = "paused", process.Pause, process.Resume
	}
	if err := inject(); err != nil {
		return err
	}
	s.tally("a " + kind + " " + how)
	_ = wait.For(ctx, length)
	return heal()
}

const restored = "the cluster restored from a backup"

// restoreOften repeatedly takes a backup, and restores the cluster a few seconds later. The context
// whileOpen ends when the shop closes. restoreOften then finishes its round and returns.
//
// The first quarter of a run has no restore, so that it tests how the cluster alone decides whether
// a customer may cancel a key. After a restore, a key without a record may have run. So the service
// is asked about every cancellation, and its responses would hide a wrong decision of the cluster.
func (s *site) restoreOften(ctx, whileOpen context.Context) error {
	var backups []string
	_ = wait.For(whileOpen, s.Length/4)
	for whileOpen.Err() == nil {
		backups = append(backups, filepath.Join(s.Dir, fmt.Sprint("backup-", len(backups))))
		if err := s.backUp(ctx, backups[len(backups)-1]); err != nil {
			return err
		}
		_ = wait.For(whileOpen, randomTime(time.Second, 4*time.Second))
		age := 0
		if withPercent(25) { // take any backup, perhaps one from before an earlier restore
			age = rand.IntN(len(backups))
		}
		if err := s.restore(ctx, backups[len(backups)-1-age]); err != nil {
			return err
		}
		s.tally(restored)
		_ = wait.For(whileOpen, randomTime(5*time.Second, 20*time.Second))
	}
	return nil
}

func (s *site) backUp(ctx context.Context, file string) (err error) {
	s.maintenance.Lock()
	defer s.maintenance.Unlock()
	for range 5 { // the nodes may still elect a leader after the last fault
		if err = s.Cluster.Heal(ctx); err != nil {
			return err
		}
		if err = s.command(ctx, "backup", "--addr", s.Cluster.Nodes[0].HTTPAddr, file); err == nil {
			return nil
		}
		_ = wait.For(ctx, time.Second)
	}
	return err
}

// restore replaces the data of all nodes by a backup, as docs/runbook.md describes. It differs in
// two ways. It kills the processes instead of stopping them. And customers go on retrying their open
// requests: the runbook allows that if the gateways can ask the service what it has done (settle).
func (s *site) restore(ctx context.Context, file string) error {
	s.maintenance.Lock()
	defer s.maintenance.Unlock()
	s.restores.Add(1)
	var err error
	for _, process := range slices.Concat(s.processes["gateway"], s.processes["node"]) {
		err = errors.Join(err, process.Kill(ctx))
	}
	for _, process := range s.processes["node"] {
		err = errors.Join(err, os.RemoveAll(process.DataDir), s.command(ctx, "restore", file, "--node-id", process.Name(), "--data-dir", process.DataDir))
	}
	if err != nil {
		return err
	}
	err = s.Cluster.Heal(ctx)
	for _, process := range s.processes["gateway"] {
		err = errors.Join(err, process.Start())
	}
	return err
}

// command runs onced.
func (s *site) command(ctx context.Context, args ...string) error {
	cmd := exec.CommandContext(ctx, s.onced(), args...)
	cmd.Env = child.EnvWithoutCluster()
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("onced %s: %w: %s", args[0], err, output)
	}
	return nil
}
