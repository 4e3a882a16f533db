package logstore

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

// deferring is a store that defers its own entries. Each write to its disk waits for an
// error, or nil, from gate.
type deferring struct {
	*Store
	t     *testing.T
	gate  chan error
	fatal []error
}

type gatedStore struct {
	*raft.InmemStore
	gate chan error
}

func (l gatedStore) StoreLogs(logs []*raft.Log) error {
	return errors.Join(<-l.gate, l.InmemStore.StoreLogs(logs))
}

func (gatedStore) Close() error { return nil }

func newDeferring(t *testing.T) *deferring {
	d := &deferring{t: t, gate: make(chan error)}
	d.Store = memoryStore(t, gatedStore{raft.NewInmemStore(), d.gate}, Options{Deferred: true, OnFatal: func(err error) { d.fatal = append(d.fatal, err) }})
	return d
}

// command returns an entry as a leader makes it.
func command(index uint64) *raft.Log {
	log := entry(index)
	log.Type = raft.LogCommand
	return log
}

// async calls f in a goroutine, and returns a channel for its result.
func async(f func() error) <-chan error {
	done := make(chan error, 1)
	go func() { done <- f() }()
	return done
}

// wantDone checks whether done has its result.
func (d *deferring) wantDone(what string, done <-chan error, ended bool) {
	d.t.Helper()
	synctest.Wait()
	if (len(done) == 1) != ended {
		d.t.Errorf("%s has ended: %t, want %t", what, !ended, ended)
	}
}

func TestAnEntryCountsOnceItIsOnDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDeferring(t)
		check(t, d.StoreLogs([]*raft.Log{command(1), command(2)})) // returns though the disk does not
		if last, err := d.LastIndex(); last != 2 || err != nil {
			t.Errorf("the log ends with %d, %v", last, err)
		}
		var got raft.Log
		check(t, d.GetLog(2, &got))
		if string(got.Data) != string(command(2).Data) {
			t.Errorf("entry 2 is %q", got.Data)
		}
		if err := d.GetLog(3, &got); !errors.Is(err, raft.ErrLogNotFound) {
			t.Errorf("entry 3: %v", err)
		}
		if known := d.DurableCommit(2); known != 0 {
			t.Errorf("peers would be told that %d is committed", known)
		}
		applied := async(func() error { return d.Await(2, nil) })
		received := async(func() error { d.WaitDurable(nil); return nil })
		next := async(func() error { return d.StoreLog(command(3)) })
		d.wantDone("the wait to apply", applied, false)
		d.wantDone("the wait to receive", received, false)
		d.wantDone("the next append", next, false)
		if d.Stalled() != 0 {
			t.Errorf("stalled for %v", d.Stalled())
		}

		d.gate <- nil
		d.wantDone("the wait to apply", applied, true)
		d.wantDone("the wait to receive", received, true)
		d.wantDone("the next append", next, true)
		check(t, errors.Join(<-applied, <-next))
		check(t, d.Await(2, nil)) // although entry 3 is not on disk
		if known := d.DurableCommit(9); known != 2 {
			t.Errorf("peers would be told that %d is committed", known)
		}
		deleted := async(func() error { return d.DeleteRange(1, 1) })
		d.wantDone("the deletion", deleted, false)
		d.gate <- nil
		check(t, <-deleted)
		if known := d.DurableCommit(9); known != 9 {
			t.Errorf("peers would be told that %d is committed", known)
		}
	})
}

// Raft's own entries and received ones are on disk when StoreLogs returns.
func TestOnlyOwnCommandsAreDeferred(t *testing.T) {
	received := command(1)
	addDigest(received)
	configuration, noop := command(1), command(1)
	configuration.Type, noop.Type = raft.LogConfiguration, raft.LogNoop
	for name, log := range map[string]*raft.Log{"received": received, "a configuration": configuration, "a no-op": noop} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := newDeferring(t)
				done := async(func() error { return d.StoreLog(log) })
				d.wantDone("the append", done, false)
				d.gate <- nil
				check(t, <-done)
			})
		})
	}
}

func TestADeferredEntryThatIsNotWrittenNeverCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDeferring(t)
		check(t, d.StoreLog(command(1)))
		stop := make(chan struct{})
		stopped := async(func() error { return d.Await(1, stop) })
		d.wantDone("the wait to apply", stopped, false)
		close(stop)
		if err := <-stopped; err == nil {
			t.Error("an entry may be applied because its node stops")
		}

		const failure = "no disk"
		failed := func(err error) bool { return err != nil && strings.Contains(err.Error(), failure) }
		d.gate <- errors.New(failure)
		synctest.Wait()
		if len(d.fatal) != 1 || !failed(d.fatal[0]) {
			t.Errorf("it reported %v", d.fatal)
		}
		if err := d.Await(1, nil); !failed(err) {
			t.Errorf("the entry may be applied: %v", err)
		}
		if known := d.DurableCommit(1); known != 0 {
			t.Errorf("peers would be told that %d is committed", known)
		}
		if err := d.StoreLog(command(2)); !failed(err) {
			t.Errorf("the log is written to: %v", err)
		}
		ending := make(chan struct{})
		received := async(func() error { d.WaitDurable(ending); return nil })
		d.wantDone("the wait to receive", received, false)
		close(ending)
		<-received
	})
}
