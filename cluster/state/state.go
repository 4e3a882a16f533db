// Package state keeps the replicated state of a node on disk. It is raft's state machine. Its
// store is durable by itself, so it also serves as raft's snapshots.
//
// A state directory holds numbered stores, each a database with the whole state. The file CURRENT
// names the live store, the one in use. There are others only while a snapshot of the leader replaces
// the state: see Restore.
package state

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/fsm"
)

var errClosed = errors.New("state is closed")

// Options are the settings of a State. Each function may be nil.
type Options struct {
	// Disk keeps the stores. nil: Pebble databases in the file system.
	Disk Disk
	// OnChange is called with the keys whose records are no longer claimed, or are gone.
	// It, OnBlocked and OnApply are called by the goroutine that applies entries, which waits for them.
	OnChange func([]fsm.Key)
	// OnBlocked is called with the keys that nobody may claim from now on, until
	// their outcome is settled.
	OnBlocked func([]fsm.Held)
	// OnApply is called after each batch, with the time that it took.
	OnApply func(took time.Duration)
	// OnSnapshot is called after each snapshot of raft's own: how long it took, and how
	// many bytes were written to disk meanwhile.
	OnSnapshot func(took time.Duration, wrote uint64)
	// OnInstall is called when a snapshot, up to the log entry at index, has replaced the
	// state. Any key may have changed.
	OnInstall func(index uint64)
	// OnNodes is called in place of OnApply while the store is marked as damaged. meta has only the cluster's
	// id, nodes and time, as of its AppliedIndex.
	OnNodes func(meta *fsm.Meta)
	// OnUnsendable is called when another node needs a snapshot, and the store is too damaged for that. It
	// must not wait.
	OnUnsendable func()
	// OnFatal is called, at most once, when the state can no longer be trusted or written
	// to, and the node must stop. It must not wait for the state. nil: panic.
	OnFatal func(error)
	// Await returns once the log entry at index is on this node's disk. No entry is applied
	// before. An error means that the write has failed, which the log has reported, or that the
	// node is stopping. nil: all entries are on disk.
	Await func(index uint64) error
	// Closed is closed when the node stops. An ApplyBatch that has failed blocks until then, because
	// raft counts the entries as applied once it returns.
	Closed <-chan struct{}
	// Log takes what is worth an operator's notice. Default: discarded.
	Log *slog.Logger
	// CacheBytes is the size of the store's cache; 0 is the disk's default.
	CacheBytes int64
}

// State is the state of a node. Raft calls Apply, ApplyBatch, Snapshot and Restore, one
// at a time. Everything else may be called by any number of goroutines.
type State struct {
	dir  string
	disk Disk
	opts Options

	lookups chan struct{} // has an element for each Lookup in flight

	// mu guards the next three fields, and is held only for moments. A reader does not hold it, but
	// calls acquire, so that a snapshot can replace the store meanwhile.
	mu        sync.RWMutex
	live      *openedStore // nil once closed
	installed uint64       // index of the last installed snapshot
	received  *sink        // the last snapshot that came from a leader

	// applying is held while entries are applied, or a snapshot is installed.
	applying sync.Mutex
	applied  atomic.Pointer[position] // what Applied returns
	// batchStartedAt is when the current batch began, or nil.
	batchStartedAt atomic.Pointer[time.Time]

	lastNumber atomic.Uint64         // the highest number so far of a store or a "sending-" directory
	dropped    atomic.Uint64         // what Dropped returns
	installs   atomic.Uint64         // what Installs returns
	failure    atomic.Pointer[error] // the error that OnFatal got
	damaged    atomic.Bool           // live.damaged, for callers that must not wait for mu
	marking    sync.Once             // marks a store as damaged; later callers wait until that is on disk
	// entriesDropped is set if raft counts entries as applied that were not, because the node is
	// stopping. From then on nothing is applied, and no snapshot is taken.
	entriesDropped atomic.Bool
	oldStores      sync.WaitGroup // stores that a snapshot has replaced, until they are removed

	sendings  sendings                 // snapshots on their way to other nodes
	receiving atomic.Pointer[string]   // the progress that Receiving returns
	fullDisk  atomic.Pointer[fullDisk] // set if the last snapshot from a leader did not fit
}

type position struct{ index, term uint64 }

// openedStore is an open store, with the state machine that reads and writes it.
type openedStore struct {
	number  uint64
	data    Store
	machine *fsm.Machine

	// damage.go explains these.
	damaged  bool // it was marked when it was opened
	reported atomic.Bool
	foreseen *fsm.Meta // only followNodes uses it

	// synced is the machine's Meta at the last sync. Entries up to its AppliedIndex are certainly on disk.
	synced atomic.Pointer[fsm.Meta]
	users  sync.WaitGroup // calls that have acquired the store and not released it
}

var (
	_ raft.BatchingFSM   = (*State)(nil)
	_ raft.SnapshotStore = (*State)(nil)
)

// Open opens the state in dir, or creates it. The parent of dir must exist. Open removes
// what a killed process has left there.
func Open(dir string, o Options) (*State, error) {
	o.Log = cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	s := &State{dir: dir, disk: cmp.Or(o.Disk, defaultDisk()), opts: o, lookups: make(chan struct{}, lookupsAtOnce)}
	if err := s.disk.MakeDir(dir); err != nil {
		return nil, fmt.Errorf("open state: %w", err)
	}
	c, err := s.readCurrent()
	if err != nil {
		return nil, fmt.Errorf("open state %s: %w", dir, err)
	}
	if err := s.removeLeftovers(c); err != nil {
		return nil, fmt.Errorf("open state %s: %w", dir, err)
	}
	s.lastNumber.Store(c.Store)
	if s.live, err = s.openStore(c.Store); err != nil {
		return nil, fmt.Errorf("open state %s: %w", dir, err)
	}
	s.installed = c.Installed
	s.damaged.Store(s.live.damaged)
	s.noteApplied(s.live.machine.Meta())
	return s, nil
}

// openStore opens a numbered store to be the live one.
func (s *State) openStore(number uint64) (*openedStore, error) {
	damaged, reported, err := s.readDamage(number)
	if err != nil {
		return nil, err
	}
	opened := &openedStore{number: number, damaged: damaged}
	opened.reported.Store(reported)
	opened.data, opened.machine, err = openMachine(s.disk, s.storeDir(number), StoreOptions{
		ReadOnly: damaged, Log: s.opts.Log, CacheBytes: s.opts.CacheBytes,
		OnFatal: func(err error) { s.failStore(number, err) }, OnDamage: func(err error) { s.report(opened, err) },
	})
	if err != nil {
		return nil, err
	}
	opened.foreseen = opened.machine.Meta()
	opened.synced.Store(opened.machine.Meta()) // the state that was just opened is on disk
	return opened, nil
}

func openMachine(disk Disk, dir string, o StoreOptions) (Store, *fsm.Machine, error) {
	data, err := disk.Open(dir, o)
	if err != nil {
		return nil, nil, err
	}
	machine, err := fsm.Open(data)
	if err != nil {
		return nil, nil, errors.Join(err, data.Close())
	}
	return data, machine, nil
}

// acquire returns the live store. It stays open until its release is called, even
// if a snapshot replaces it.
func (s *State) acquire() (*openedStore, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.live == nil {
		return nil, errClosed
	}
	s.live.users.Add(1)
	return s.live, nil
}

func (st *openedStore) release() { st.users.Done() }

// Applied returns the index of the last entry that raft has passed to the state machine. Raft does
// not pass its own entries (no-ops, barriers). So two nodes with the same log may differ here until
// the next command. If entry 10 is a command, and 11 and 12 are no-ops:
//
//	                                     Applied   LastIncluded
//	at first                             10        10
//	after a snapshot at 12 (advanceTo)   10        12
//	after a restart                      12        12
func (s *State) Applied() uint64 { return s.applied.Load().index }

// LastIncluded returns index and term of the last entry that the state contains, including raft's own.
// It returns 0 once the state is closed.
func (s *State) LastIncluded() (index, term uint64) {
	meta := s.Meta()
	return meta.AppliedIndex, meta.AppliedTerm
}

func (s *State) noteApplied(m *fsm.Meta) {
	s.applied.Store(&position{m.AppliedIndex, m.AppliedTerm})
}

func (s *State) Apply(log *raft.Log) any { return s.ApplyBatch([]*raft.Log{log})[0] }

// ApplyBatch implements raft.BatchingFSM. The response to a command entry is its []*fsm.Outcome,
// or nil if the entry was applied before.
//
// If the entries cannot be applied, the node must stop. ApplyBatch reports that, and returns only
// when the node stops. If it returned before, raft would count the entries as applied.
func (s *State) ApplyBatch(logs []*raft.Log) []any {
	responses := make([]any, len(logs))
	// A damaged store drops the entries, and takes no snapshot, so they stay in the log. It must not block:
	// raft would then wait for ever to install a snapshot, and no longer vote.
	if s.Damaged() {
		s.followNodes(logs)
		return responses
	}
	if s.opts.Await != nil && len(logs) > 0 && s.opts.Await(logs[len(logs)-1].Index) != nil {
		s.entriesDropped.Store(true)
		<-s.opts.Closed
		return responses
	}
	startedAt := time.Now()
	s.batchStartedAt.Store(&startedAt)
	defer s.batchStartedAt.Store(nil)
	applied, err := s.apply(convert(logs), true)
	if err != nil {
		s.fail(err)
		<-s.opts.Closed
		return responses
	}
	for i, outcomes := range applied.Outcomes {
		responses[i] = outcomes
	}
	if s.opts.OnChange != nil && len(applied.Changed) > 0 {
		s.opts.OnChange(applied.Changed)
	}
	if s.opts.OnBlocked != nil && len(applied.Blocked) > 0 {
		s.opts.OnBlocked(applied.Blocked)
	}
	if s.opts.OnApply != nil {
		s.opts.OnApply(time.Since(startedAt))
	}
	return responses
}

// Stalled returns how long the current batch has taken, or 0.
func (s *State) Stalled() time.Duration {
	if startedAt := s.batchStartedAt.Load(); startedAt != nil {
		return time.Since(*startedAt)
	}
	return 0
}

func convert(logs []*raft.Log) []fsm.LogEntry {
	entries := make([]fsm.LogEntry, len(logs))
	for i, log := range logs {
		entries[i] = fsm.LogEntry{Index: log.Index, Term: log.Term}
		if log.Type == raft.LogConfiguration {
			entries[i].Configuration = log.Data
		} else {
			entries[i].Data = log.Data
		}
	}
	return entries
}

// apply applies entries, once the store has loaded its list of keys (loading.go). fromRaft is false
// for entries that must not change Applied, such as the empty one that advanceTo makes up.
func (s *State) apply(entries []fsm.LogEntry, fromRaft bool) (fsm.Applied, error) {
	if err := s.lockLoaded(); err != nil {
		return fsm.Applied{}, err
	}
	defer s.applying.Unlock()
	if err := s.checkComplete(); err != nil {
		return fsm.Applied{}, err
	}
	live, err := s.acquire()
	if err != nil {
		return fsm.Applied{}, err
	}
	defer live.release()
	applied, err := live.machine.Apply(entries)
	if err != nil {
		s.failStore(live.number, err)
	} else if fromRaft {
		s.noteApplied(live.machine.Meta())
	}
	return applied, err
}

// fail reports the first error after which the node must stop. errClosed is no such error.
func (s *State) fail(err error) {
	if errors.Is(err, errClosed) || !s.failure.CompareAndSwap(nil, &err) {
		return
	}
	if s.opts.OnFatal == nil {
		panic(err)
	}
	s.opts.OnFatal(err)
}

// checkComplete returns an error if raft may count an entry as applied that was not. Then no later
// entry may be applied.
func (s *State) checkComplete() error {
	switch {
	case s.entriesDropped.Load():
		return errClosed
	case s.Damaged():
		return ErrDamaged
	}
	return s.failed()
}

// failed returns the error that OnFatal got, or nil.
func (s *State) failed() error {
	if err := s.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// Size, Reclaim, DropSwept, Purge, Flushed and Compactions call the live Store, which documents them.
func (s *State) Size() int64 {
	return s.fromLive(func(live *openedStore) int64 { return live.data.Size() })
}

func (s *State) Reclaim(ctx context.Context, target int64, minShare float64) error {
	return s.fromLive(func(live *openedStore) error {
		if live.damaged {
			return nil
		}
		return live.data.Reclaim(ctx, target, minShare)
	})
}

func (s *State) DropSwept(ctx context.Context) error {
	return s.fromLive(func(live *openedStore) error {
		if live.damaged {
			return nil
		}
		return live.data.DropSwept(ctx)
	})
}

func (s *State) Purge(ctx context.Context) error {
	return s.fromLive(func(live *openedStore) error {
		if live.damaged {
			return nil
		}
		return live.data.Purge(ctx)
	})
}

func (s *State) Flushed() uint64 {
	return s.fromLive(func(live *openedStore) uint64 { return live.data.Flushed() })
}

func (s *State) Compactions() int64 {
	return s.fromLive(func(live *openedStore) int64 { return live.data.Compactions() })
}

// Installs returns how many snapshots of a leader were installed since Open.
func (s *State) Installs() uint64 { return s.installs.Load() }

// Hurry makes background work run at full speed. Call it before Close, because raft may have to
// finish a snapshot first.
func (s *State) Hurry() {
	if live, err := s.acquire(); err == nil {
		defer live.release()
		live.data.Hurry()
	}
}

// Close writes what is in memory to disk, unless the state has failed, and closes the store. Raft
// must have ended.
func (s *State) Close() error {
	s.Hurry()
	s.mu.Lock()
	live := s.live
	s.live = nil
	s.mu.Unlock()
	if live == nil {
		return nil
	}
	if live.data.Halted() {
		return nil // OnFatal was called; some users may never release the store
	}
	s.oldStores.Wait()
	live.users.Wait() // until nobody uses the store any more
	var err error
	if s.failed() == nil && !live.damaged {
		err = live.data.Sync()
	}
	if err = errors.Join(err, live.data.Close()); err != nil {
		return fmt.Errorf("close state: %w", err)
	}
	return nil
}
