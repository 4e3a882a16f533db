// This file measures what a live key costs each system in memory, which decides how many keys fit into a TTL.

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sync/errgroup"
)

const (
	fillCallers = 256
	// Memory is sampled this often during --memory-rest, and the least sample counts.
	restSampleEvery = 500 * time.Millisecond
)

// memories prints the memory of a node of each system at both sizes of --memory-at, and the difference for one key.
// Caches and buffers are the same at both sizes, provided that the smaller one fills them. With 200 MiB at 500,000
// keys and 300 MiB at 1,500,000, a key takes 105 bytes.
func (r *compareRun) memories(ctx context.Context) error {
	sizes := r.command.MemoryAt
	fmt.Fprintf(r.to.out, "\n%-10s %20s %20s  bytes for a key\n", "system", fmt.Sprint("MiB at ", sizes[0]), fmt.Sprint("MiB at ", sizes[1]))
	for _, system := range r.systems {
		if r.leftOut[system.name()] != nil {
			continue
		}
		fmt.Fprintf(r.to.progress, "memory: %s\n", system.name())
		bytes, err := r.measureMemory(ctx, system)
		if err != nil {
			return fmt.Errorf("measure the memory of %s: %w", system.name(), err)
		}
		fmt.Fprintf(r.to.out, "%-10s %20d %20d %16d\n", system.name(), bytes[0]>>20, bytes[1]>>20, (bytes[1]-bytes[0])/int64(sizes[1]-sizes[0]))
	}
	return nil
}

func (r *compareRun) measureMemory(ctx context.Context, system contender) (bytes []int64, err error) {
	dir := filepath.Join(r.dir, system.name()+"-memory")
	if err := os.Mkdir(dir, 0o755); err != nil {
		return nil, fmt.Errorf("make directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := system.start(ctx, dir); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, system.stop()) }()
	b, stored := newBench(r.command.load(), nil, system.pids()), 0
	for _, size := range r.command.MemoryAt {
		if err := b.fill(ctx, system, stored, size); err != nil {
			return nil, err
		}
		fmt.Fprintf(r.to.progress, "%s has %d keys, and rests for %v\n", system.name(), size, r.command.MemoryRest)
		least, err := memoryAtRest(ctx, system.pids(), r.command.MemoryRest)
		if err != nil {
			return nil, err
		}
		bytes, stored = append(bytes, least), size
	}
	return bytes, nil
}

// fill creates the keys with the numbers in [from, to).
func (b *bench) fill(ctx context.Context, system contender, from, to int) error {
	clients, err := b.dialAll(ctx, system, fillCallers)
	if err != nil {
		return err
	}
	var taken atomic.Int64
	workers, ctx := errgroup.WithContext(ctx)
	for _, c := range clients {
		workers.Go(func() error {
			defer c.hangUp()
			for {
				number := from + int(taken.Add(1)) - 1
				if number >= to || ctx.Err() != nil {
					return ctx.Err()
				}
				// After a stall a library may have retried, so the key need not be new.
				if result, detail := c.create(ctx, uint64(number)); result != done && !errors.Is(detail, errNotNew) {
					return fmt.Errorf("create key %d: %w", number, detail)
				}
			}
		})
	}
	return workers.Wait()
}

// memoryAtRest returns the mean of the processes' own memory. It leaves out mapped files, such as etcd's database,
// which the kernel can drop.
func memoryAtRest(ctx context.Context, pids []int, rest time.Duration) (least int64, err error) {
	for sample := range int(rest / restSampleEvery) {
		if err := sleepUntil(ctx, time.Now().Add(restSampleEvery)); err != nil {
			return 0, err
		}
		var mean int64
		for _, pid := range pids {
			var status procfs.ProcStatus
			p, err := procfs.NewProc(pid)
			if err == nil {
				status, err = p.NewStatus()
			}
			if err != nil {
				return 0, fmt.Errorf("read memory: %w", err)
			}
			mean += int64(status.RssAnon) / int64(len(pids))
		}
		if sample == 0 || mean < least {
			least = mean
		}
	}
	return least, nil
}
