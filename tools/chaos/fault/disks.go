//go:build linux

package fault

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/onced/onced/tools/chaos/disk"
)

// noSpace is what a node logs on ENOSPC.
const noSpace = "no space left on device"

// This file has the faults of disks and files. Inject runs them, and heals them when they return.

// diskFull fills the disk of a node and restarts the node. A running node can write on
// for a while, since its log segment has its space already. A start needs new space, and
// the node exits. It is started again when there is space.
func diskFull(ctx context.Context, f *injection) error {
	m := f.randomNode()
	f.affects(m)
	from := m.LogSize()
	f.onHeal(func(context.Context) error { return m.Disk.Free() })
	taken, err := m.Disk.Fill()
	if err != nil {
		return err
	}
	if err := wait(ctx, f.hold/2); err != nil {
		return err
	}
	if err := m.Kill(ctx); err != nil {
		return err
	}
	if err := m.Start(); err != nil {
		return err
	}
	if err := wait(ctx, f.hold/2); err != nil {
		return err
	}
	said, err := m.Said(from)
	if strings.Contains(said, noSpace) {
		f.addEvidence("the last %d bytes of %s were taken, and it said: %s", taken, m.Name(), noSpace)
	}
	return err
}

// diskStall makes the leader's disk hang for up to 8 s. The process would exit after 10
// s.
func diskStall(ctx context.Context, f *injection) error {
	m, err := f.awaitLeader(ctx)
	if err != nil {
		return err
	}
	f.affects(m)
	stall, err := m.Disk.Freeze(8 * time.Second)
	if err := f.trackStall(m, stall, err); err != nil {
		return err
	}
	if err := f.awaitNewLeader(ctx, m); err != nil {
		return err
	}
	return wait(ctx, f.hold/2)
}

// diskSlow makes a node's disk hang for 60 ms out of every 80 ms.
func diskSlow(ctx context.Context, f *injection) error {
	m := f.randomNode()
	f.affects(m)
	stall, err := m.Disk.Slow(60*time.Millisecond, 20*time.Millisecond, f.hold)
	if err := f.trackStall(m, stall, err); err != nil {
		return err
	}
	return wait(ctx, f.hold)
}

// trackStall ends the stall s when the fault ends. If s could not begin, it returns err.
func (f *injection) trackStall(m *Node, s *disk.Stall, err error) error {
	if err != nil {
		return err
	}
	f.onHeal(func(context.Context) error {
		held, err := s.End()
		f.addEvidence("the disk of %s hung for %v in all", m.Name(), held.Round(10*time.Millisecond))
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
	for _, m := range nodes {
		if err := m.Disk.CutPower(); err != nil {
			return err
		}
		f.onHeal(func(ctx context.Context) error {
			if err := m.Kill(ctx); err != nil { // it is still up if the kill below failed
				return err
			}
			lost, err := m.Disk.Restore(ctx)
			if lost > 0 {
				f.addEvidence("%s lost %d bytes that it had not synced", m.Name(), lost)
			}
			return err
		})
	}
	return f.kill(ctx, nodes...)
}

// powerCutNode cuts the power of one node.
func powerCutNode(ctx context.Context, f *injection) error {
	m := f.randomNode()
	f.affects(m)
	if err := f.crash(ctx, m); err != nil {
		return err
	}
	return wait(ctx, f.hold/2)
}

// powerCutAll cuts the power of all nodes.
func powerCutAll(ctx context.Context, f *injection) error {
	f.affects(f.Nodes...)
	return f.crash(ctx, f.Nodes...)
}

// wipeFollower deletes all data of a follower. Its peers must then refuse it, so it
// returns under a new id.
func wipeFollower(ctx context.Context, f *injection) error {
	m, err := f.killFollowerToReplace(ctx)
	if err != nil {
		return err
	}
	removed, err := disk.Wipe(m.DataDir)
	if err != nil {
		return err
	}
	from := m.LogSize()
	if err := m.Start(); err != nil {
		return err
	}
	if err := wait(ctx, f.hold); err != nil {
		return err
	}
	if f.ready(ctx, m) {
		return fmt.Errorf("%s lost its disk and is ready", m.Name())
	}
	f.addEvidence("%d bytes of %s were wiped", removed, m.Name())
	said, err := m.Said(from)
	if strings.Contains(said, "refuse") {
		f.addEvidence("its peers refused it")
	}
	return err
}

// killFollowerToReplace kills a random follower. When the fault ends, an empty node replaces it.
func (f *injection) killFollowerToReplace(ctx context.Context) (*Node, error) {
	m, _, err := f.randomFollower(ctx)
	if err != nil {
		return nil, err
	}
	f.affects(m)
	f.onHeal(func(ctx context.Context) error { return f.replace(ctx, m) })
	return m, m.Kill(ctx)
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

// damage damages a file of a follower that is down, and starts the follower. It may exit,
// or carry on if it does not read the damaged part. If it served wrong data, the clients'
// history shows it. It is then replaced, like a node that has lost its disk.
func (f *injection) damage(ctx context.Context, do func(path string) (string, error)) error {
	m, err := f.killFollowerToReplace(ctx)
	if err != nil {
		return err
	}
	path, err := disk.Pick(f.chance, m.DataDir, vitalFiles...)
	if err != nil {
		return err
	}
	what, err := do(path)
	if err != nil {
		return err
	}
	from := m.LogSize()
	if err := m.Start(); err != nil {
		return err
	}
	if err := wait(ctx, f.hold); err != nil {
		return err
	}
	f.addEvidence("%s of %s %s", filepath.Base(path), m.Name(), what)
	if m.Up() {
		f.addEvidence("it carries on")
		return nil
	}
	said, err := m.Said(from)
	if _, reason, found := strings.Cut(said, "onced: "); found {
		f.addEvidence("it ended: %s", strings.TrimSpace(reason))
	}
	return err
}
