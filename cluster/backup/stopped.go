//go:build !wasip1

package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/onced/onced/cluster/datadir"
	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/cluster/state"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/fsm/store"
)

// ErrPartial is the error of WriteStopped for a data directory that needs SalvageStopped.
var ErrPartial = errors.New("a backup would be partial")

// ErrRevives is the error of SalvageStopped for a store that may have lost the ends of resources.
var ErrRevives = errors.New("deleted, erased, replaced and expired resources may come back")

// WriteStopped writes a backup of the data directory of a node that is not running. It is for a
// cluster that has lost its quorum.
//
// It copies the node's state, applies the rest of the log to the copy, and backs that up. So the
// backup even includes entries that were never committed. The node's store and log do not change, and
// the node can be started again.
func WriteStopped(ctx context.Context, dataDir string, w io.Writer, progress fsm.Progress) error {
	return (&stoppedBackup{dataDir: dataDir, out: w, progress: progress}).run(ctx)
}

// SalvageStopped is WriteStopped for a directory that may be damaged. The backup has what is readable, and
// blocks the keys that the store has lost (fsm.Salvage). Nothing can stand in for the lost end of a resource,
// so if one may be lost, it returns ErrRevives unless mayRevive is set.
func SalvageStopped(ctx context.Context, dataDir string, w io.Writer, mayRevive bool, progress fsm.Progress) (Damage, error) {
	b := &stoppedBackup{dataDir: dataDir, out: w, progress: progress, mayBePartial: true, mayRevive: mayRevive}
	if err := b.run(ctx); err != nil {
		return Damage{}, err
	}
	return b.damage, nil
}

// Damage says what a backup of a stopped node lacks, and why.
type Damage struct {
	Store error    // names the store's damaged files, or is nil
	Loss  fsm.Loss // what was lost with them
	Log   error    // says why entries at the end of the log may be lost, or is nil
	// The last entry in the backup.
	Index uint64
	Time  time.Time
}

// Lost returns nil if the backup is complete.
func (d Damage) Lost() *Lost {
	if d.Store == nil && d.Log == nil {
		return nil
	}
	return &Lost{len(d.Loss.Keys), d.Loss.Unnamed, d.Loss.Resources, d.Log != nil}
}

// forkDir is the directory in datadir.StateDir with the copy. If it is left behind, the node's next start removes it.
const forkDir = "whole"

var errNothingLeft = errors.New("its store is empty according to its MANIFEST, and no keys can be read from its Raft log")

type stoppedBackup struct {
	dataDir      string
	out          io.Writer
	progress     fsm.Progress
	mayBePartial bool
	mayRevive    bool

	begun    bool // out has got bytes, so there can be no second attempt
	damage   Damage
	manifest error // of store.CheckManifest
}

func (b *stoppedBackup) Write(p []byte) (int, error) {
	b.begun = true
	return b.out.Write(p)
}

// run backs up the store as it is. If that meets damage, a second attempt salvages the store.
func (b *stoppedBackup) run(ctx context.Context) (err error) {
	if err := checkUser(b.dataDir); err != nil {
		return err
	}
	lock, err := peer.LockStopped(b.dataDir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	if err = b.attempt(ctx); store.IsDamage(err) && !b.begun {
		if !b.mayBePartial {
			return fmt.Errorf("%w: %w", ErrPartial, b.explain(err))
		}
		b.damage.Store = b.explain(err)
		err = b.attempt(ctx)
	}
	if errors.Is(err, errNothingLeft) || errors.Is(err, fsm.ErrNoMeta) || errors.Is(err, ErrRevives) || store.IsDamage(err) && !b.begun {
		why := withCause(err, cmp.Or(b.damage.Log, b.damage.Store))
		return fmt.Errorf("the data directory %s cannot be saved: %w. Keep the directory, and see \"No store is intact\" in docs/runbook.md", b.dataDir, why)
	}
	return err
}

// explain adds a damaged manifest to damage, which it has probably caused.
func (b *stoppedBackup) explain(damage error) error { return forkError{withCause(damage, b.manifest)} }

// withCause adds cause to err, unless it is nil, or err says it already.
func withCause(err, cause error) error {
	if cause == nil || strings.Contains(err.Error(), forkError{cause}.Error()) {
		return err
	}
	return fmt.Errorf("%w, because %w", err, cause)
}

// forkError names the node's own files in place of their copies, which are gone when the operator reads it.
type forkError struct{ error }

func (e forkError) Error() string {
	return strings.ReplaceAll(e.error.Error(), filepath.Join(datadir.StateDir, forkDir), datadir.StateDir)
}

func (e forkError) Unwrap() error { return e.error }

// attempt backs up a new copy of the state, and removes the copy.
func (b *stoppedBackup) attempt(ctx context.Context) (err error) {
	dir := filepath.Join(b.dataDir, datadir.StateDir, forkDir)
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	fork, err := state.NewFork(filepath.Dir(dir), dir, filepath.Join(b.dataDir, datadir.LogDir))
	if err = cmp.Or(ctx.Err(), err); err != nil {
		return err
	}
	working, fail := context.WithCancelCause(ctx) // a store calls fail if it cannot go on
	defer fail(nil)
	closed := make(chan error, 1)
	go func() { closed <- b.writeFork(working, fail, fork) }()
	select {
	case err = <-closed:
	case <-working.Done():
		// The next attempt needs the store's lock. But after other failures, such as a full disk, a store may
		// never return.
		if store.IsDamage(context.Cause(working)) {
			<-closed
		}
	}
	if err = cmp.Or(ctx.Err(), context.Cause(working), err); err != nil {
		return forkError{err}
	}
	return nil
}

func (b *stoppedBackup) writeFork(ctx context.Context, fail func(error), fork *state.Fork) (err error) {
	b.manifest, b.damage.Log = store.CheckManifest(fork.StoreDir()), nil
	salvaged := b.damage.Store != nil
	if salvaged {
		b.damage.Loss, err = fork.Salvage(ctx, fail)
	} else {
		err = store.CheckTables(fork.StoreDir()) // before compactions begin, which would make the result depend on timing
	}
	if err = cmp.Or(ctx.Err(), err); err != nil {
		return err
	}
	if b.damage.Loss.Revives && !b.mayRevive {
		return ErrRevives
	}
	copied, err := state.Open(filepath.Dir(fork.StoreDir()), state.Options{Closed: ctx.Done(), OnFatal: fail})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, copied.Close()) }()
	copied.Hurry()
	copied.ApplyBatch(nil) // applies nothing, but waits until the store has read its keys
	if !salvaged {
		if err := fork.CatchUp(ctx, copied); err != nil {
			return err
		}
	}
	meta := copied.Meta()
	b.damage.Index, b.damage.Time = meta.AppliedIndex, time.UnixMilli(meta.Time).UTC()
	if fork.LogDamage != nil {
		b.damage.Log = b.explain(fork.LogDamage)
		if meta.Fence == 0 { // no key was ever claimed
			return errNothingLeft
		}
		if !b.mayBePartial {
			return fmt.Errorf("%w: %v", ErrPartial, b.damage.Log)
		}
	}
	if err := copied.Purge(ctx); err != nil {
		return err
	}
	return write(copied, b.damage.Lost(), b, b.progress)
}

// checkUser refuses to run as another user than the node does: root would leave files that the
// node cannot open.
func checkUser(dataDir string) error {
	info, err := os.Stat(filepath.Join(dataDir, datadir.StateDir))
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("back up %s: it has no directory %s: name the data directory of a node", dataDir, datadir.StateDir)
	}
	if err != nil {
		return fmt.Errorf("back up data directory: %w", err)
	}
	owner, ok := info.Sys().(*syscall.Stat_t)
	if !ok || int(owner.Uid) == os.Geteuid() {
		return nil
	}
	name := strconv.Itoa(int(owner.Uid))
	if u, err := user.LookupId(name); err == nil {
		name = u.Username
	}
	return fmt.Errorf("back up %s: its node runs as user %s: run this as that user too, or the node could not open what is written there", dataDir, name)
}
