package fault

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/onced/onced/tools/chaos/disk"
	"github.com/onced/onced/tools/internal/wait"
)

// This file has the faults of disks and files. Inject (inject.go) runs each, and heals it when it
// returns. f.hold is about how long a fault lasts. Its evidence shows that it had an effect.

// noSpace is what a node logs on ENOSPC.
const noSpace = "no space left on device"

// diskFull fills the disk of a node and restarts the node. The restart is needed because a running
// node can write on for a while, into its preallocated log segment. A start needs new space, so the
// node exits. It is started again when there is space.
func diskFull(ctx context.Context, f *injection) error {
	n := f.randomNode()
	f.affects(n)
	logOffset := n.LogSize()
	f.onHeal(func(context.Context) error { return n.Disk.Free() })
	taken, err := n.Disk.Fill()
	if err != nil {
		return err
	}
	if err := wait.For(ctx, f.hold/2); err != nil {
		return err
	}
	if err := n.Kill(ctx); err != nil {
		return err
	}
	if err := n.Start(); err != nil {
		return err
	}
	if err := wait.For(ctx, f.hold/2); err != nil {
		return err
	}
	logged, err := n.Said(logOffset)
	if strings.Contains(logged, noSpace) {
		f.addEvidence("the last %d bytes of %s were taken, and it said: %s", taken, n.Name(), noSpace)
	}
	return err
}

// diskStall makes the leader's disk hang for up to 8 s. After 10 s the process would exit.
func diskStall(ctx context.Context, f *injection) error {
	leader, err := f.awaitLeader(ctx)
	if err != nil {
		return err
	}
	f.affects(leader)
	stall, err := leader.Disk.Freeze(8 * time.Second)
	if err := f.trackStall(leader, stall, err); err != nil {
		return err
	}
	if err := f.awaitNewLeader(ctx, leader); err != nil {
		return err
	}
	return wait.For(ctx, f.hold/2)
}

// diskSlow makes a node's disk hang for 60 ms out of every 80 ms.
func diskSlow(ctx context.Context, f *injection) error {
	n := f.randomNode()
	f.affects(n)
	stall, err := n.Disk.Slow(60*time.Millisecond, 20*time.Millisecond, f.hold)
	if err := f.trackStall(n, stall, err); err != nil {
		return err
	}
	return wait.For(ctx, f.hold)
}

// trackStall takes the results of Freeze or Slow. It returns their error, or arranges for the stall
// to end with the fault.
func (f *injection) trackStall(n *Node, stall *disk.Stall, err error) error {
	if err != nil {
		return err
	}
	f.onHeal(func(context.Context) error {
		held, err := stall.End()
		f.addEvidence("the disk of %s hung for %v in all", n.Name(), held.Round(10*time.Millisecond))
		return err
	})
	return nil
}

// crash cuts the power of nodes. On loopback, where they have no disks of their own, it
// kills them. They are started again when the fault ends.
func (f *injection) crash(ctx context.Context, nodes ...*Node) error {
	if f.net == nil {
		return f.kill(ctx, nodes...)
	}
	for _, n := range nodes {
		cutAt := n.LogSize()
		if err := n.Disk.CutPower(); err != nil {
			return err
		}
		f.onHeal(func(ctx context.Context) error {
			if err := n.Kill(ctx); err != nil { // it is still up if the kill below failed
				return err
			}
			n.withoutPower = append(n.withoutPower, logRange{cutAt, n.LogSize()})
			lost, err := n.Disk.Restore(ctx)
			if lost > 0 {
				f.addEvidence("%s lost %d bytes that it had not synced", n.Name(), lost)
			}
			return err
		})
	}
	return f.kill(ctx, nodes...)
}

// powerCutNode cuts the power of one node.
func powerCutNode(ctx context.Context, f *injection) error {
	n := f.randomNode()
	f.affects(n)
	if err := f.crash(ctx, n); err != nil {
		return err
	}
	return wait.For(ctx, f.hold/2)
}

// powerCutAll cuts the power of all nodes.
func powerCutAll(ctx context.Context, f *injection) error {
	f.affects(f.Nodes...)
	return f.crash(ctx, f.Nodes...)
}

// wipeFollower deletes all data of a follower. Its peers must then refuse it, so it
// returns under a new id.
func wipeFollower(ctx context.Context, f *injection) error {
	follower, err := f.killFollowerToReplace(ctx)
	if err != nil {
		return err
	}
	removed, err := disk.Wipe(follower.DataDir)
	if err != nil {
		return err
	}
	logOffset := follower.LogSize()
	if err := follower.Start(); err != nil {
		return err
	}
	if err := wait.For(ctx, f.hold); err != nil {
		return err
	}
	if f.ready(ctx, follower) {
		return fmt.Errorf("%s lost its disk and is ready", follower.Name())
	}
	f.addEvidence("%d bytes of %s were wiped", removed, follower.Name())
	logged, err := follower.Said(logOffset)
	if strings.Contains(logged, "refuse") {
		f.addEvidence("its peers refused it")
	}
	return err
}

// killFollowerToReplace kills a random follower. When the fault ends, an empty node replaces it.
func (f *injection) killFollowerToReplace(ctx context.Context) (*Node, error) {
	follower, _, err := f.randomFollower(ctx)
	if err != nil {
		return nil, err
	}
	f.affects(follower)
	f.onHeal(func(ctx context.Context) error { return f.replace(ctx, follower) })
	return follower, follower.Kill(ctx)
}

// vitalFiles match the files that a node cannot rebuild.
var vitalFiles = []string{"identity.json", "raft/*", "state/*/*.sst"}

// truncateFollower truncates a file of a follower at a random byte.
func truncateFollower(ctx context.Context, f *injection) error {
	return f.damage(ctx, func(path string) (string, error) {
		lost, err := disk.Truncate(f.chance, path)
		return fmt.Sprintf("lost its last %d bytes", lost), err
	})
}

// bitflipFollower flips a random bit in a file of a follower.
func bitflipFollower(ctx context.Context, f *injection) error {
	return f.damage(ctx, func(path string) (string, error) {
		at, err := disk.Flip(f.chance, path)
		return fmt.Sprintf("had a bit of byte %d turned", at), err
	})
}

// damage kills a follower, corrupts one of its files, and starts it again. corrupt returns what it
// did, in words.
//
// The follower may exit, or carry on if it does not read the damaged part. If it serves wrong data,
// the clients' history shows it. In the end it is replaced, like a node that has lost its disk.
func (f *injection) damage(ctx context.Context, corrupt func(path string) (string, error)) error {
	follower, err := f.killFollowerToReplace(ctx)
	if err != nil {
		return err
	}
	path, err := disk.Pick(f.chance, follower.DataDir, vitalFiles...)
	if err != nil {
		return err
	}
	what, err := corrupt(path)
	if err != nil {
		return err
	}
	logOffset := follower.LogSize()
	if err := follower.Start(); err != nil {
		return err
	}
	if err := wait.For(ctx, f.hold); err != nil {
		return err
	}
	f.addEvidence("%s of %s %s", filepath.Base(path), follower.Name(), what)
	if follower.Up() {
		f.addEvidence("it carries on")
		return nil
	}
	logged, err := follower.Said(logOffset)
	if _, reason, found := strings.Cut(logged, "onced: "); found {
		f.addEvidence("it ended: %s", strings.TrimSpace(reason))
	}
	return err
}
