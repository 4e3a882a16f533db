package state

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/fsm/store"
)

// Raft takes snapshots so that it can delete old log entries. Here the state is on disk anyway, so
// taking a snapshot only syncs it. The state is copied and sent only if a follower needs deleted
// entries. The follower unpacks the copy beside its own state and checks it (sink). Then Restore
// replaces its state with the copy.

// currentID is the snapshot id that stands for this node's own state.
const currentID = "current"

// Snapshot implements raft.FSM. It does nothing but check the state.
func (s *State) Snapshot() (raft.FSMSnapshot, error) {
	// A stopping node or a failed state drops entries, but raft counts them as applied. After a
	// snapshot raft could delete them from the log, so none may be taken.
	if err := s.checkComplete(); err != nil {
		return nil, err
	}
	return &snapshot{s}, nil
}

// snapshot is raft's own snapshot of the state. It holds no data.
type snapshot struct{ state *State }

// Persist implements raft.FSMSnapshot. It syncs the state, because raft may delete the
// log up to the snapshot's index afterwards.
func (p *snapshot) Persist(to raft.SnapshotSink) error {
	own := to.(*sink)
	own.local = true // tells sink.Close that no data will arrive
	startedAt, before := time.Now(), p.state.Flushed()
	err := p.state.advanceTo(own.meta.Index, own.meta.Term)
	if err == nil {
		err = p.state.sync()
	}
	if err != nil {
		err = fmt.Errorf("persist snapshot: %w", err)
		p.state.fail(err)
		return err
	}
	if p.state.opts.OnSnapshot != nil {
		p.state.opts.OnSnapshot(time.Since(startedAt), max(p.state.Flushed(), before)-before) // a store installed meanwhile counts from 0
	}
	return nil
}

func (p *snapshot) Release() {}

// advanceTo notes that the log has been applied up to index. Raft does not pass its own entries,
// such as no-ops, to the state machine. Suppose the state has applied entry 10 last, and raft
// takes a snapshot at entry 12. Then raft may delete the log up to 12. A state that still ended
// with entry 10 would miss entry 11 at the next start.
func (s *State) advanceTo(index, term uint64) error {
	nothing := fsm.LogEntry{Index: index, Term: term, Data: fsm.EncodeEntry(0, nil)}
	_, err := s.apply([]fsm.LogEntry{nothing}, false /* fromRaft */) // does nothing if the state is already there
	return err
}

// sync writes the state to disk, and notes in live.synced the last entry that is certain to be there.
func (s *State) sync() error {
	live, err := s.acquire()
	if err != nil {
		return err
	}
	defer live.release()
	meta := live.machine.Meta() // before Sync, which may miss entries that are applied later
	if err := live.data.Sync(); err != nil {
		return err
	}
	for { // synced must never go back, even if another sync overtakes this one
		before := live.synced.Load()
		if before.AppliedIndex >= meta.AppliedIndex || live.synced.CompareAndSwap(before, meta) {
			return nil
		}
	}
}

// List implements raft.SnapshotStore. It returns one snapshot: the part of the state that is
// certain to be on disk. A new state has none.
func (s *State) List() ([]*raft.SnapshotMeta, error) {
	live, err := s.acquire()
	if err != nil {
		return nil, err
	}
	defer live.release()
	meta := live.synced.Load()
	if meta.AppliedIndex == 0 {
		return nil, nil
	}
	described := describe(currentID, meta)
	described.Size = live.data.Size() // an estimate, because the state may change before it is sent
	return []*raft.SnapshotMeta{described}, nil
}

// describe returns what raft needs to know of a snapshot, given the meta of its state.
func describe(id string, meta *fsm.Meta) *raft.SnapshotMeta {
	m := &raft.SnapshotMeta{
		Version:            raft.SnapshotVersionMax,
		ID:                 id,
		Index:              meta.AppliedIndex,
		Term:               meta.AppliedTerm,
		ConfigurationIndex: meta.ConfigurationIndex,
	}
	if len(meta.Configuration) > 0 {
		m.Configuration = raft.DecodeConfiguration(meta.Configuration)
	}
	return m
}

// Open implements raft.SnapshotStore. Raft opens two kinds of snapshots:
//
//   - One that was received, to pass it to Restore. That needs no content, as it is on disk already.
//   - currentID, to send it. Open copies the state by hard links. The returned meta describes that
//     copy, as the state goes on changing.
func (s *State) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	s.mu.RLock()
	received := s.received
	s.mu.RUnlock()
	if received != nil && received.meta.ID == id {
		return &received.meta, io.NopCloser(strings.NewReader("")), nil // Restore reads nothing from it
	}
	if id != currentID {
		return nil, nil, fmt.Errorf("open snapshot: there is none of id %q", id)
	}
	c, err := s.copyForNode()
	if store.IsDamage(err) && s.opts.OnUnsendable != nil {
		s.opts.OnUnsendable()
	}
	if err != nil {
		return nil, nil, fmt.Errorf("open snapshot: %w", err)
	}
	meta := describe(currentID, c.Meta)
	meta.Size = c.Size
	return meta, c.Content, nil
}

// Copy is the state as it was after one log entry.
type Copy struct {
	Meta    *fsm.Meta
	Tokens  []*fsm.Token
	Content io.ReadCloser // as it is streamed between nodes; Close removes the copy
	Size    int64         // of Content
}

// Copy copies what is applied now, even if raft has taken no snapshot. It checks all keys of the
// copy, and reports that to progress, which may be nil.
func (s *State) Copy(progress fsm.Progress) (Copy, error) {
	live, err := s.acquire()
	if err != nil {
		return Copy{}, err
	}
	defer live.release()
	if err := live.awaitReadable(); err != nil { // waits 1 s at most; Checkpoint would block until the keys are loaded
		return Copy{}, err
	}
	dir := filepath.Join(s.dir, fmt.Sprintf("sending-%06d", s.lastNumber.Add(1)))
	c, err := live.copyTo(s.disk, dir, s.checking(progress))
	if store.IsDamage(err) {
		s.report(live, err) // the live store is damaged too: the copy has hard links to its files
	}
	if err != nil {
		return Copy{}, errors.Join(err, s.disk.Remove(dir))
	}
	pause := s.throttle() // leaves processor time for requests
	c.Content = &countingReader{ReadCloser: c.Content, onRead: func(int64) { pause() }}
	return c, nil
}

func (st *openedStore) copyTo(disk Disk, dir string, progress fsm.Progress) (c Copy, err error) {
	if err := st.data.Checkpoint(dir); err != nil {
		return c, err
	}
	if c.Content, c.Size, err = disk.Pack(dir); err != nil {
		return c, err
	}
	if c.Meta, c.Tokens, err = inspect(disk, dir, progress); err != nil {
		return c, errors.Join(err, c.Content.Close())
	}
	return c, nil
}

// forCheck opens a store that is read once, and so needs little cache.
var forCheck = StoreOptions{ReadOnly: true, CacheBytes: 1 << 20}

// inspect reads and checks everything in a store that is not open, and returns its meta and tokens.
// Otherwise damaged data could be sent, or replace intact data.
func inspect(disk Disk, dir string, progress fsm.Progress) (meta *fsm.Meta, tokens []*fsm.Token, err error) {
	err = withMachine(disk, dir, forCheck, func(data Store, m *fsm.Machine) error {
		meta, tokens = m.Meta(), m.Tokens()
		if f, ok := data.(filtered); ok {
			if err := f.CheckFilters(func() error { return progress.Report(0) }); err != nil {
				return err
			}
		}
		return m.Verify(progress)
	})
	return meta, tokens, err
}

// withMachine opens the store in dir, calls use, and closes it. It also returns damage
// that the store finds in the background.
func withMachine(disk Disk, dir string, o StoreOptions, use func(Store, *fsm.Machine) error) error {
	damaged := make(chan error, 1)
	o.OnFatal = func(err error) { damaged <- err }
	data, machine, err := openMachine(disk, dir, o)
	if err != nil {
		return err
	}
	err = errors.Join(use(data, machine), data.Close())
	select {
	case e := <-damaged:
		err = errors.Join(err, e)
	default:
	}
	return err
}

// Create implements raft.SnapshotStore. Raft calls it for its own snapshots, to which
// Persist writes nothing, and for those that a leader sends.
func (s *State) Create(version raft.SnapshotVersion, index, term uint64, configuration raft.Configuration, configurationIndex uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	return &sink{state: s, log: s.progressLog(), meta: raft.SnapshotMeta{
		Version:            version,
		ID:                 currentID,
		Index:              index,
		Term:               term,
		Configuration:      configuration,
		ConfigurationIndex: configurationIndex,
	}}, nil
}

// sink receives a snapshot from a leader. A goroutine unpacks what is written to it into a new
// store. Close and Cancel wait for that goroutine. For a snapshot of this node's own state
// nothing is written.
type sink struct {
	state *State
	meta  raft.SnapshotMeta
	log   func(step, done string) // logs the progress

	local    bool           // the snapshot is this node's own state, as Persist has said
	store    uint64         // number of the new store; 0 before the first Write
	stream   *io.PipeWriter // nil before the first Write and after the end
	written  int64
	unpacked chan error // gets the result of the goroutine
}

func (k *sink) ID() string { return k.meta.ID }

// Write passes the next part of a snapshot to the goroutine. The first call starts that.
func (k *sink) Write(p []byte) (int, error) {
	if k.store == 0 {
		k.store = k.state.lastNumber.Add(1)
		var r *io.PipeReader
		r, k.stream = io.Pipe()
		k.unpacked = make(chan error, 1)
		go func() {
			err := k.state.disk.Unpack(r, k.dir())
			r.CloseWithError(err) // so that further writes fail
			k.unpacked <- err
		}()
	}
	if k.stream == nil {
		return 0, errors.New("write snapshot: it has ended")
	}
	k.written += int64(len(p))
	if full := k.state.fullDisk.Load(); full != nil && k.written > full.written { // it has got further than the one that did not fit
		k.state.fullDisk.Store(nil)
	}
	k.show("this node receives the keys of the leader", fmt.Sprint(k.written>>20, " MiB"))
	return k.stream.Write(p)
}

func (k *sink) dir() string { return k.state.storeDir(k.store) }

// end ends the stream, and returns the result of the unpacking. cause is nil if the snapshot is
// complete, and otherwise says why it is not.
func (k *sink) end(cause error) error {
	k.stream.CloseWithError(cause)
	k.stream = nil
	err := <-k.unpacked
	var full *fullDisk
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		full = &fullDisk{k.written, k.state.Applied()}
	}
	k.state.fullDisk.Store(full)
	return err
}

// Close checks a snapshot that was received, and keeps it for Restore.
func (k *sink) Close() error {
	if k.local {
		return nil
	}
	if k.stream == nil {
		return errors.New("receive snapshot: no data arrived")
	}
	defer k.state.receiving.Store(nil) // clears the progress that show has published
	err := k.end(nil)
	if err == nil {
		err = k.check()
	}
	if err != nil {
		return errors.Join(fmt.Errorf("receive snapshot: %w", err), k.state.disk.Remove(k.dir()))
	}
	k.meta.ID = k.dir() // raft passes this id to Open
	k.state.mu.Lock()
	defer k.state.mu.Unlock()
	k.state.received = k
	return nil
}

// check compares the snapshot with what the leader announced, because raft continues from that.
func (k *sink) check() error {
	meta, _, err := inspect(k.state.disk, k.dir(), k.state.checking(func(percent int) error {
		k.show("this node checks the keys that it has received", fmt.Sprint(percent, " %"))
		return nil
	}))
	if err != nil {
		return err
	}
	if meta.AppliedIndex != k.meta.Index || meta.AppliedTerm != k.meta.Term || meta.ConfigurationIndex != k.meta.ConfigurationIndex {
		return fmt.Errorf("it is of entry %d of term %d with configuration %d, but entry %d of term %d with configuration %d was announced",
			meta.AppliedIndex, meta.AppliedTerm, meta.ConfigurationIndex, k.meta.Index, k.meta.Term, k.meta.ConfigurationIndex)
	}
	return nil
}

func (k *sink) Cancel() error {
	if k.stream == nil {
		return nil
	}
	k.state.receiving.Store(nil)
	_ = k.end(errors.New("the snapshot was cancelled")) // it returns this very error, or one that Write has returned
	if err := k.state.disk.Remove(k.dir()); err != nil {
		return fmt.Errorf("cancel snapshot: %w", err)
	}
	return nil
}
