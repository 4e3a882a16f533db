// Package logstore keeps raft's log on disk, and its term and vote.
//
// Term and vote are kept by raft-boltdb. The entries are kept by raft-wal, in the files that openWAL
// describes, or on request by raft-boltdb too.
//
// Neither raft nor bbolt checks what it reads, so here every entry has a digest. raft-wal drops a
// damaged end of the log in silence, so a small file remembers the last index (highwater.go).
//
// The simulation (tools/chaos) is built for wasip1. It has no disk, and leaves some files out.
package logstore

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/types"
)

// ErrCorrupt is wrapped by errors which say that an entry is not the one that was stored.
var ErrCorrupt = errors.New("log is corrupt")

// MaxEntry is how many bytes of data an entry may have. raft-wal cannot read back more
// than 64 MiB, including its own headers.
const MaxEntry = 60 << 20

// Options are the settings of a Store. Each field that is zero gets its default, and each function may be nil.
type Options struct {
	// Bolt makes raft-boltdb keep the entries of a new log.
	Bolt bool
	// SegmentBytes is the size of a log file of raft-wal, at most 64 MiB. Default 16 MiB.
	SegmentBytes int
	// FS holds the log files of raft-wal. Default: the file system.
	FS types.VFS
	// HangLimit is how long a write may take. After that the log has failed. Default 10 s.
	HangLimit time.Duration
	// OnFatal is called, at most once, when the log has failed, and the node must stop: an entry
	// is not what was stored, a write failed, or a write hangs. It must not wait for the store.
	OnFatal func(error)
	// Deferred lets StoreLogs return before a leader's entry is on disk. The caller must keep the
	// rules in deferred.go.
	Deferred bool
	// NeededFrom returns the first entry that must stay when raft deletes old ones. A peer that is
	// receiving a snapshot will need the entries after it.
	NeededFrom func() (index uint64, needed bool)
	// OnAppend is called after each successful append.
	OnAppend func(took time.Duration)
}

func (o Options) withDefaults() Options {
	o.SegmentBytes = cmp.Or(o.SegmentBytes, 16<<20)
	o.HangLimit = cmp.Or(o.HangLimit, 10*time.Second)
	if o.OnFatal == nil {
		o.OnFatal = func(error) {}
	}
	if o.OnAppend == nil {
		o.OnAppend = func(time.Duration) {}
	}
	return o
}

// maxRecent bounds the bytes of the entries in Store.recent. The newest stays even if it is larger.
const maxRecent = 32 << 20

// Store is raft's log, a raft.LogStore. StoreLogs gives each entry a digest, and GetLog checks it. After
// a corrupt entry or a failed write, the log has failed: nothing more is written, and the node must stop.
type Store struct {
	disk      Backend
	highWater *highWater
	opts      Options

	// recent has the newest entries, entry i at i % 128, so that the leader need not read them
	// from disk to send them. LogCache of hashicorp/raft limits only their number, and each may
	// have 60 MiB.
	recent      [128]atomic.Pointer[raft.Log]
	recentBytes atomic.Int64 // the size of their data

	appended atomic.Int64          // what Appended returns
	failure  atomic.Pointer[error] // why the log has failed, or nil
	closed   atomic.Bool
	deferred deferred // the append that runs in the background

	lastIncluded    func() (index, term uint64) // see SetLastIncluded; may be nil
	appendStartedAt atomic.Pointer[time.Time]   // nil while no append runs
}

var _ raft.MonotonicLogStore = (*Store)(nil)

type Backend interface {
	raft.LogStore
	io.Closer
}

// New returns the log in backend. f is the file of its high-water index, and is empty for a new log. Close
// closes both. If New fails, it has closed them.
func New(backend Backend, f File, o Options) (*Store, error) {
	m, err := newHighWater(f)
	if err != nil {
		return nil, errors.Join(err, backend.Close(), f.Close())
	}
	return newStore(backend, m, o.withDefaults())
}

// newStore returns the log in b. If b ends before the high-water index m, it closes both and returns
// ErrCorrupt.
func newStore(b Backend, m *highWater, o Options) (*Store, error) {
	err := guard(func() error {
		last, err := b.LastIndex()
		if err == nil && last < m.index {
			err = fmt.Errorf("%w: it ends with entry %d, but had reached entry %d", ErrCorrupt, last, m.index)
		}
		return err
	})
	if err != nil {
		return nil, errors.Join(err, b.Close(), m.file.Close())
	}
	return &Store{disk: b, highWater: m, opts: o}, nil
}

func (s *Store) FirstIndex() (uint64, error) { return s.disk.FirstIndex() }

func (s *Store) LastIndex() (uint64, error) {
	if p := s.deferred.inFlight.Load(); p != nil {
		return p.last(), nil
	}
	return s.disk.LastIndex()
}

// IsMonotonic implements raft.MonotonicLogStore. It is always false, although raft-wal
// allows no gaps. If it were true, hashicorp/raft v1.7.3 would empty the log after a
// snapshot, including the entries after it, and go on to vote and respond as if it had
// them (installSnapshot). Forget deletes the right part, and leaves no gap.
func (s *Store) IsMonotonic() bool { return false }

// SetLastIncluded sets the function that returns the last entry in the replicated state. Call it before
// raft starts.
//
// Suppose the state ends with entry 100, and the log begins with entry 101, because a snapshot
// replaced the entries before. If a leader continues after entry 100, raft compares the terms of
// that entry. GetLog then takes the term from this function. The entry must be committed.
func (s *Store) SetLastIncluded(f func() (index, term uint64)) { s.lastIncluded = f }

// Forget deletes the entries up to index, because an installed snapshot contains them. Later
// entries stay. Raft still counts on them, and replaces those that differ from the leader's.
//
// It ignores Options.NeededFrom: the entries up to index may be stale ones, which no peer must get.
func (s *Store) Forget(index uint64) error { return s.deleteRange(0, index, false) }

// GetLog implements raft.LogStore. It also checks the digest of entries that are still in memory,
// because they are sent to other nodes.
func (s *Store) GetLog(index uint64, log *raft.Log) error {
	var found raft.Log
	var err error
	if !s.deferred.get(index, &found) {
		err = s.read(index, &found)
	}
	if err == nil {
		err = verify(&found, index)
	}
	switch {
	case err == nil:
		*log = found
	case !errors.Is(err, raft.ErrLogNotFound):
		return s.fail(fmt.Errorf("read log entry %d: %w", index, err))
	case s.entryBeforeLog(index, log): // raft needs the term of an entry that a snapshot replaced
		return nil
	}
	return err
}

func (s *Store) read(index uint64, log *raft.Log) error {
	if recent := s.recent[index%uint64(len(s.recent))].Load(); recent != nil && recent.Index == index {
		*log = *recent
		return nil
	}
	return guard(func() error { return s.disk.GetLog(index, log) })
}

// entryBeforeLog makes up the entry at index, and reports whether it did. It does so only for the
// entry right before the log, if the replicated state ends with it (SetLastIncluded). Raft needs only
// its term. It never applies that entry again, and cannot send it without the one before.
func (s *Store) entryBeforeLog(index uint64, log *raft.Log) bool {
	if s.lastIncluded == nil {
		return false
	}
	included, term := s.lastIncluded()
	first, err := s.FirstIndex()
	rightBefore := first == 0 || first == index+1 // first is 0 if the log is empty
	if err != nil || index == 0 || index != included || !rightBefore {
		return false
	}
	*log = raft.Log{Index: index, Term: term, Type: raft.LogNoop}
	return true
}

func (s *Store) StoreLog(log *raft.Log) error { return s.StoreLogs([]*raft.Log{log}) }

// StoreLogs implements raft.LogStore. A new entry gets a digest. A received entry has one, and is
// refused with ErrCorrupt if it does not match. Then the log has not failed, because what it
// holds is intact.
func (s *Store) StoreLogs(logs []*raft.Log) error {
	// Decide first: mayDefer recognizes this leader's own commands by their missing digest.
	background := s.opts.Deferred && mayDefer(logs)
	for _, log := range logs {
		if len(log.Data) > MaxEntry {
			return fmt.Errorf("store log entry %d: %d bytes are more than %d", log.Index, len(log.Data), MaxEntry)
		}
		if len(log.Extensions) == 0 { // the digest is kept there
			addDigest(log)
		} else if err := verify(log, log.Index); err != nil {
			return fmt.Errorf("store log entry %d: refused as received: %w", log.Index, err)
		}
	}
	if err := s.awaitAppend(); err != nil { // an earlier append may still run in the background
		return err
	}
	if background {
		s.appendInBackground(logs)
		return nil
	}
	return s.append(logs)
}

func (s *Store) append(logs []*raft.Log) error {
	startedAt := time.Now()
	s.appendStartedAt.Store(&startedAt)
	defer s.appendStartedAt.Store(nil)
	defer s.watch("append to log")()
	err := guard(func() error { return s.disk.StoreLogs(logs) })
	if err == nil && len(logs) > 0 {
		err = s.highWater.raise(logs[len(logs)-1].Index)
	}
	if err != nil {
		// Some of the entries may be on disk. Do not try again: a second fsync may succeed although
		// the data was lost.
		return s.fail(fmt.Errorf("append to log: %w", err))
	}
	for _, log := range logs {
		s.appended.Add(int64(len(log.Data)))
		s.remember(log.Index, new(*log)) // a copy: log points into raft's future, which also holds the outcomes
		for old := log.Index + 1; s.recentBytes.Load() > maxRecent && old < log.Index+uint64(len(s.recent)); old++ {
			s.remember(old, nil) // recent is a ring: the oldest entries follow the newest
		}
	}
	s.opts.OnAppend(time.Since(startedAt))
	return nil
}

// Appended returns the bytes of all entries that were appended since the log was opened.
func (s *Store) Appended() int64 { return s.appended.Load() }

// remember puts log into recent, in the place of the entry at index. If log is nil, it empties
// that place.
func (s *Store) remember(index uint64, log *raft.Log) {
	if former := s.recent[index%uint64(len(s.recent))].Swap(log); former != nil {
		s.recentBytes.Add(-int64(len(former.Data)))
	}
	if log != nil {
		s.recentBytes.Add(int64(len(log.Data)))
	}
}

// deletedAtOnce limits how many old entries are deleted in one write, because with raft-boltdb
// appends wait for it. After a long snapshot there may be millions (Options.NeededFrom).
const deletedAtOnce = 1 << 16

// boltStepBytes is about how much DeleteRange deletes from raft-boltdb in one write, whose time grows with its bytes:
// appends would wait 0.8 s for 2 GiB. Small entries go in one write, because appends also wait for each step's two syncs.
// Forget gains nothing by such steps, because raft appends nothing until it returns.
const boltStepBytes = 32 << 20

// boltSteps is the most steps that a deletion takes, unless deletedAtOnce asks for more.
const boltSteps = 32

// boltStep returns how many of these entries to delete in one write. It estimates their size from a sample.
func (s *Store) boltStep(from, to uint64) uint64 {
	stride := (to-from)/boltSteps + 1
	var size uint64
	for index := from; index <= to; index += stride {
		var entry raft.Log
		if s.read(index, &entry) == nil {
			size += stride * uint64(len(entry.Data))
		}
	}
	return (to-from)/min(size/boltStepBytes+1, boltSteps) + 1
}

func (s *Store) DeleteRange(from, to uint64) error { return s.deleteRange(from, to, true) }

func (s *Store) deleteRange(from, to uint64, keepNeeded bool) error {
	if err := s.awaitAppend(); err != nil {
		return err
	}
	if last, err := s.LastIndex(); err == nil && to < last { // old entries are deleted in steps
		step := uint64(deletedAtOnce)
		if keepNeeded && s.IsBolt() {
			step = min(step, s.boltStep(from, to))
		}
		for end := from + step; end < to; end += step {
			if err := s.deleteWatched(from, end, keepNeeded); err != nil { // it skips what earlier steps deleted
				return err
			}
		}
	}
	return s.deleteWatched(from, to, keepNeeded)
}

// deleteWatched deletes entries in one write. The log fails if that fails or hangs.
func (s *Store) deleteWatched(from, to uint64, keepNeeded bool) error {
	for i := range s.recent {
		s.remember(uint64(i), nil)
	}
	defer s.watch("delete from log")()
	if err := guard(func() error { return s.deleteOnDisk(from, to, keepNeeded) }); err != nil {
		return s.fail(fmt.Errorf("delete from log: %w", err))
	}
	return nil
}

// deleteOnDisk deletes entries, but with keepNeeded no old ones that are still needed. Before it deletes
// the end of the log, it lowers the high-water index.
func (s *Store) deleteOnDisk(from, to uint64, keepNeeded bool) error {
	first, firstErr := s.disk.FirstIndex()
	last, lastErr := s.disk.LastIndex()
	err := cmp.Or(firstErr, lastErr)
	if err != nil {
		return err
	}
	// The range may exceed the log: Forget passes 0 as from, and so does raft once the log is empty.
	from, to = max(from, first), min(to, last)
	if keepNeeded && to < last && s.opts.NeededFrom != nil {
		if index, needed := s.opts.NeededFrom(); needed {
			to = min(to, max(index, 1)-1) // stop before index; max keeps 0 from wrapping around
		}
	}
	if last == 0 || from > to {
		return nil
	}
	switch {
	case to < last: // the end stays
	case from == first: // the log becomes empty
		err = s.highWater.lower(0)
	default: // the end is cut off
		err = s.highWater.lower(from - 1)
	}
	if err != nil {
		return err
	}
	return s.disk.DeleteRange(from, to)
}

const watchParts = 10 // timers that measure HangLimit: see hangs

// watch makes the log fail if a write takes longer than HangLimit. Call stop when the write has
// ended.
func (s *Store) watch(what string) (stop func()) {
	ended := make(chan struct{})
	go func() {
		if hangs(ended, func() <-chan time.Time { return time.After(s.opts.HangLimit / watchParts) }) {
			_ = s.fail(fmt.Errorf("%s: the write has hung for %v", what, s.opts.HangLimit)) // fail calls OnFatal
		}
	}()
	return func() { close(ended) }
}

// hangs reports whether a write takes longer than its limit. Time in which the whole process was
// paused (SIGSTOP, a suspended machine) does not count, because the write had no chance to end.
// So a limit of 10 s is measured with 10 timers of 1 s, one after the other. A pause of an hour
// delays only one of them, and counts as 1 s.
func hangs(ended <-chan struct{}, part func() <-chan time.Time) bool {
	for range watchParts {
		select {
		case <-part():
		case <-ended:
			return false
		}
	}
	return true
}

// Stalled returns how long the current append has taken, or 0 if there is none. A leader whose
// disk hangs must fall silent, so that another node is elected (hashicorp/raft#503).
func (s *Store) Stalled() time.Duration {
	if startedAt := s.appendStartedAt.Load(); startedAt != nil {
		return time.Since(*startedAt)
	}
	return 0
}

// Err returns why the log has failed, or nil. After a failure nothing is written any more.
func (s *Store) Err() error {
	if err := s.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// fail records that the log has failed, if err is the first such error and the log is open. It
// returns err.
func (s *Store) fail(err error) error {
	if !s.closed.Load() && s.failure.CompareAndSwap(nil, &err) {
		s.opts.OnFatal(err)
	}
	return err
}

// Verify checks every entry from index from to the end of the log, and calls see with each,
// unless see is nil. If from is 0, it begins with the first entry. Call it before raft starts,
// because raft panics on an entry that it cannot read.
func (s *Store) Verify(from uint64, see func(*raft.Log) error) error {
	first, firstErr := s.FirstIndex()
	last, lastErr := s.LastIndex()
	if err := cmp.Or(firstErr, lastErr); err != nil {
		return fmt.Errorf("verify log: %w", err)
	}
	from = cmp.Or(from, first)
	if last == 0 || last < from {
		return nil
	}
	if from < first {
		return fmt.Errorf("verify log: %w: it begins with entry %d, entry %d is missing", ErrCorrupt, first, from)
	}
	var term uint64
	for index := from; index <= last; index++ {
		var entry raft.Log
		if err := s.read(index, &entry); errors.Is(err, raft.ErrLogNotFound) {
			return fmt.Errorf("verify log: %w: entry %d is missing, the last one is %d", ErrCorrupt, index, last)
		} else if err != nil {
			return fmt.Errorf("verify log: read entry %d: %w", index, err)
		}
		if err := verify(&entry, index); err != nil {
			return fmt.Errorf("verify log: entry %d: %w", index, err)
		}
		if entry.Term < term {
			return fmt.Errorf("verify log: %w: entry %d has term %d, the one before it %d", ErrCorrupt, index, entry.Term, term)
		}
		term = entry.Term
		if see != nil {
			if err := see(&entry); err != nil {
				return fmt.Errorf("verify log: entry %d: %w", index, err)
			}
		}
	}
	return nil
}

// Close closes the log. Later calls return errors, but do not count as a failure of the log.
func (s *Store) Close() error {
	s.closed.Store(true)
	defer s.deferred.running.Wait()
	if err := errors.Join(s.disk.Close(), s.highWater.file.Close()); err != nil {
		return fmt.Errorf("close log: %w", err)
	}
	return nil
}

// guard calls f and turns a panic or a memory fault into an error. On a damaged file both
// libraries panic: bbolt follows pointers in a memory map, and raft-wal's decoder slices
// by lengths that it has read.
func guard(f func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%w: %v", ErrCorrupt, p)
		}
	}()
	return f()
}
