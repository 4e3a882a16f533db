package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/onced/onced/internal/tests/loopback"
)

// largeCommand measures one node with very many keys, by default 100 million. Sending that many
// over HTTP would take hours, so fillNode writes them directly into the node's store.
type largeCommand struct {
	Data     string        `arg:"" type:"path" help:"Directory for the keys, which take 200 bytes each, and as much again for the new node. It is kept for the next run."`
	JoinDir  string        `type:"path" help:"Directory for the new node, best on another disk. Default: that for the keys." placeholder:"DIR"`
	Keys     uint64        `default:"100000000" help:"Keys that are stored."`
	Only     []string      `enum:"restart,find,new,backup,join" default:"restart,find,new,backup,join" help:"What is measured."`
	Duration time.Duration `default:"10s" help:"How long new keys are measured on each node. A fifth of it is one turn of claims."`
	Onced    string        `required:"" type:"existingfile" help:"The onced binary." placeholder:"FILE"`
}

const (
	largeTurns     = 5                // how often each measurement is repeated
	claimRate      = 1000             // claims a second during a backup, and while a node catches up
	generationKeys = 1 << 17          // keys in one index file of the store
	indexTimeout   = 10 * time.Second // how long to wait for the next index file
)

type largeRun struct {
	*largeCommand
	to          streams
	scratch     string // for logs, and the data of the empty node
	joinScratch string // for the data of the node that joins
	cluster     *localCluster
	empty       *localNode // see emptyNode
	driver      *driver
}

// Run fills the node if it has not been filled yet, and prints a line for each figure.
func (l *largeCommand) Run(ctx context.Context, to streams) (err error) {
	var b bounds
	b.within("--keys", int64(l.Keys), 1, 10*maxLevel)
	b.durationWithin("--duration", l.Duration, 100*time.Millisecond, maxDuration)
	if err := b.err(); err != nil {
		return err
	}
	dir := filepath.Join(l.Data, strconv.FormatUint(l.Keys, 10))
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		if err := fillNode(ctx, filepath.Join(l.Data, "filling"), dir, l.Keys, to); err != nil {
			return fmt.Errorf("fill: %w", err)
		}
	}
	r := &largeRun{largeCommand: l, to: to, cluster: new(localCluster), driver: newDriver(100, 30*time.Second)}
	if r.scratch, err = os.MkdirTemp(l.Data, "run-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.cluster.stop(), os.RemoveAll(r.joinScratch), os.RemoveAll(r.scratch)) }()
	if r.joinScratch, err = os.MkdirTemp(cmp.Or(l.JoinDir, r.scratch), "join-"); err != nil {
		return fmt.Errorf("--join-dir: %w", err)
	}
	if err := r.firstStart(ctx, dir); err != nil {
		return err
	}
	steps := map[string]func(context.Context) error{"restart": r.restart, "find": r.find, "new": r.newKeys, "backup": r.backup, "join": r.join}
	for _, name := range l.Only {
		r.driver.bench.addrs = []string{r.node().httpAddr}
		if err := errors.Join(steps[name](ctx), ctx.Err()); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return r.memory()
}

// node returns the node that has the keys.
func (r *largeRun) node() *localNode { return r.cluster.nodes[0] }

func (r *largeRun) printf(format string, args ...any) { fmt.Fprintf(r.to.out, format+"\n", args...) }

// start starts a node. Without flags it is a cluster by itself.
func (r *largeRun) start(id, dir string, flags ...string) (*localNode, error) {
	addrs, err := loopback.Free(2)
	if err != nil {
		return nil, err
	}
	n := &localNode{id: id, httpAddr: addrs[0], raftAddr: addrs[1], log: filepath.Join(r.scratch, id+".log"), exited: make(chan struct{})}
	if err := n.start(r.Onced, append([]string{"serve", "--node-id", id, "--data-dir", dir, "--http-addr", n.httpAddr, "--raft-addr", n.raftAddr}, flags...)); err != nil {
		return nil, err
	}
	r.cluster.nodes = append(r.cluster.nodes, n)
	return n, nil
}

// firstStart starts the node, and waits until it has written its index files. It was filled without
// any, like a node of release 0.3.0.
func (r *largeRun) firstStart(ctx context.Context, dir string) error {
	startedAt := time.Now()
	n, err := r.start("n1", dir)
	if err == nil {
		err = n.awaitReady(ctx, nil)
	}
	if err != nil {
		return err
	}
	r.printf("first start until ready: %.1f s", time.Since(startedAt).Seconds())
	files := 0
	for changedAt := time.Now(); files < int(r.Keys-1)/generationKeys && time.Since(changedAt) < indexTimeout; {
		if now, _ := filepath.Glob(filepath.Join(dir, "state", "*", "*.index")); len(now) != files {
			files, changedAt = len(now), time.Now()
		}
		if err := sleepUntil(ctx, time.Now().Add(indexTimeout/50)); err != nil {
			return err
		}
	}
	size, err := dirBytes(filepath.Join(dir, "state"))
	r.printf("%d index files after %.0f s; disk: %d bytes a key", files, time.Since(startedAt).Seconds(), size/int64(r.Keys))
	return err
}

// evictState removes the node's state from the kernel's cache, so that it is read from the disk.
func (r *largeRun) evictState() error {
	paths, err := filepath.Glob(filepath.Join(r.node().dataDir(), "state", "*", "*"))
	for _, path := range paths {
		if f, openErr := os.Open(path); openErr == nil { // the node may have deleted the file
			err = errors.Join(err, evict(f), f.Close())
		}
	}
	return err
}

func (r *largeRun) restart(ctx context.Context) error {
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		if _, err := r.runClaims(ctx, claimRate, r.Duration/largeTurns); err != nil {
			return err
		}
		if err := errors.Join(r.node().end(signal), r.evictState()); err != nil {
			return err
		}
		took, err := r.cluster.revive(ctx, r.node())
		if err != nil {
			return err
		}
		read, err := diskReadsOf(r.cluster.nodes[:1])
		if err != nil {
			return err
		}
		r.printf("restart after it was %s: %.1f s, reading %.1f bytes a key", signal, took.Seconds(), float64(read)/float64(r.Keys))
	}
	return nil
}

// command returns a command of onced that asks the node.
func (r *largeRun) command(ctx context.Context, args ...string) *exec.Cmd {
	c := exec.CommandContext(ctx, r.Onced, append(args, "--addr", r.node().httpAddr, "--timeout", "10m")...)
	c.Env = []string{}
	return c
}

func (r *largeRun) find(ctx context.Context) error {
	for _, kind := range []string{"a key", "an operation", "a missing key"} {
		var seconds []float64
		for range largeTurns {
			k := filledKey(rand.Uint64N(r.Keys))
			sought, want := k.Key, k.Namespace
			switch kind {
			case "an operation":
				sought = k.Operation()
			case "a missing key":
				sought, want = "no-"+k.Key, "No namespace has this key"
			}
			if err := r.evictState(); err != nil {
				return err
			}
			startedAt := time.Now()
			found, err := r.command(ctx, "key", "find", sought).CombinedOutput()
			if err != nil || !bytes.Contains(found, []byte(want)) {
				return fmt.Errorf("onced key find %s printed %q, want %s: %v", sought, found, want, err)
			}
			seconds = append(seconds, time.Since(startedAt).Seconds())
		}
		slices.Sort(seconds)
		r.printf("key find, %s: median %.2f s, worst %.2f s", kind, seconds[largeTurns/2], seconds[largeTurns-1])
	}
	return nil
}

// runClaims claims and completes rate new keys a second, or as many as it can if rate is 0.
func (r *largeRun) runClaims(ctx context.Context, rate int64, duration time.Duration) (*tally, error) {
	forADay := func(k *ledgerClient) operation { return k.claimWithTTL(func() time.Duration { return 24 * time.Hour }) }
	t := r.driver.run(ctx, 0, duration, flow{connections: 64, rate: rate, operation: forADay})[0]
	return t, t.firstFailure
}

// emptyNode returns the node that the large one is compared with. The first call starts it.
func (r *largeRun) emptyNode(ctx context.Context) (_ *localNode, err error) {
	if r.empty == nil {
		if r.empty, err = r.start("empty", filepath.Join(r.scratch, "empty")); err != nil {
			return nil, err
		}
	}
	return r.empty, r.empty.awaitReady(ctx, nil)
}

// newKeys compares the rate of new keys with that of an empty node, alternating between the two.
func (r *largeRun) newKeys(ctx context.Context) error {
	empty, err := r.emptyNode(ctx)
	if err != nil {
		return err
	}
	nodes, keys := [2]*localNode{r.node(), empty}, [2]float64{}
	for turn := range 2 * largeTurns {
		r.driver.bench.addrs = []string{nodes[turn%2].httpAddr}
		t, err := r.runClaims(ctx, 0, r.Duration/largeTurns)
		if err != nil {
			return err
		}
		keys[turn%2] += float64(t.operations)
	}
	r.printf("new keys a second: %s, which is %.2f of an empty node's", withCommas(keys[0]/r.Duration.Seconds()), keys[0]/keys[1])
	return nil
}

// memory prints the most memory that the node has had since its last start.
func (r *largeRun) memory() error {
	memory, err := residentOf(r.node().process.Process.Pid)
	r.printf("memory: %d MiB, at most %d MiB", memory.all>>20, memory.peak>>20)
	return err
}
