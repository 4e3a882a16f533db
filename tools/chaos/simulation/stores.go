package simulation

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/onced/onced/cluster/state"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/fsm/store"
)

// stores implements state.Disk on a simulated disk. It keeps each key-value store twice: live,
// which the process reads and writes, and durable, which the next process finds after a crash. Sync
// makes durable a copy of live.
type stores struct {
	*disk
	violate func(format string, args ...any) // reports a wrong entry of the due index
}

var _ state.Disk = stores{}

// MakeDir implements state.Disk: directories are only names here.
func (s stores) MakeDir(string) error { return nil }

// Names implements state.Disk. It returns the sorted names of everything in dir.
func (s stores) Names(dir string) ([]string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var names []string
	for file := range s.files {
		if path.Dir(file) == dir {
			names = append(names, path.Base(file))
		}
	}
	for file := range s.stores {
		if path.Dir(file) == dir {
			names = append(names, path.Base(file))
		}
	}
	slices.Sort(names)
	return names, nil
}

// Remove implements state.Disk.
func (s stores) Remove(path string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.stores, path)
	delete(s.files, path)
	return nil
}

// ReadFile implements state.Disk.
func (s stores) ReadFile(file string) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	data, ok := s.files[file]
	if !ok {
		return nil, fs.ErrNotExist
	}
	return slices.Clone(data), nil
}

// WriteFile implements state.Disk.
func (s stores) WriteFile(path string, data []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.files[path] = slices.Clone(data)
	return nil
}

// Open implements state.Disk.
func (s stores) Open(path string, _ state.StoreOptions) (state.Store, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	st := s.stores[path]
	if st == nil {
		m := store.NewMem()
		st = &diskStore{live: m, durable: m.Copy()}
		s.stores[path] = st
	}
	loaded := make(chan struct{})
	if s.loadTime > 0 {
		time.AfterFunc(s.loadTime, func() { close(loaded) })
	} else {
		close(loaded)
	}
	s.loadTime = 0
	return &openStore{Mem: st.live, disk: s.disk, store: st, loaded: loaded, violate: s.violate}, nil
}

// openStore is a process's handle on the live copy of a store.
type openStore struct {
	*store.Mem
	disk    *disk
	store   *diskStore
	loaded  chan struct{} // closed when the simulated time to load its keys has passed
	violate func(format string, args ...any)
}

// batch is an fsm.Batch that counts the commits, and checks the due index after each.
type batch struct {
	fsm.Batch
	of  *openStore
	due dueCheck
}

// Batch implements fsm.Store.
func (o *openStore) Batch() fsm.Batch {
	return &batch{o.Mem.Batch(), o, dueCheck{before: o.Mem.Copy()}}
}

// Set implements fsm.Batch. It and the next two methods note the key for the check.
func (b *batch) Set(key, value []byte) { b.Batch.Set(b.note(key), value) }

// Delete implements fsm.Batch.
func (b *batch) Delete(key []byte) { b.Batch.Delete(b.note(key)) }

// DeleteStored implements fsm.Batch.
func (b *batch) DeleteStored(key []byte, size int, deadline int64) {
	b.Batch.DeleteStored(b.note(key), size, deadline)
}

func (b *batch) note(key []byte) []byte {
	b.due.written = append(b.due.written, string(key))
	return key
}

// Commit implements fsm.Batch. In 2 % of all cases it also flushes the store, as Pebble
// does from time to time.
func (b *batch) Commit() error {
	d := b.of.disk
	alsoFlush := d.dice.happens(0.02)
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := b.Batch.Commit(); err != nil {
		return err
	}
	if err := b.due.check(b.of.Mem); err != nil {
		b.of.violate("%v", err)
	}
	b.of.store.commits++
	if alsoFlush {
		b.of.store.flush()
	}
	return nil
}

func (s *diskStore) flush() { s.makeDurable(s.copy()) }

// copy returns a copy of live, and the number of commits that it contains.
func (s *diskStore) copy() (*store.Mem, int) { return s.live.Copy(), s.commits }

// makeDurable makes a copy durable, unless a newer one already is: two writes may overlap.
func (s *diskStore) makeDurable(m *store.Mem, commits int) {
	if commits > s.durableCommits {
		s.durable, s.durableCommits = m, commits
	}
}

// Sync implements fsm.Store. If the process crashes while it waits for the disk, the next one gets
// the old durable copy (disk.afterCrash).
func (o *openStore) Sync() error {
	o.disk.mu.Lock()
	m, commits := o.store.copy()
	o.disk.mu.Unlock()
	o.disk.awaitWrite()
	o.disk.mu.Lock()
	defer o.disk.mu.Unlock()
	o.store.makeDurable(m, commits)
	return nil
}

// Checkpoint implements state.Store.
func (o *openStore) Checkpoint(path string) error {
	if err := o.Sync(); err != nil {
		return err
	}
	o.disk.mu.Lock()
	defer o.disk.mu.Unlock()
	if o.disk.stores[path] != nil {
		return fmt.Errorf("checkpoint %s: it exists", path)
	}
	o.disk.stores[path] = &diskStore{live: o.store.durable.Copy(), durable: o.store.durable.Copy()}
	return nil
}

// Loaded implements state.Store.
func (o *openStore) Loaded() <-chan struct{} { return o.loaded }

// Loading implements state.Store.
func (o *openStore) Loading() (read, all int) { return 0, 0 }

// Hurry implements state.Store. It and the next seven methods concern Pebble's files, which the
// simulation does not have.
func (o *openStore) Hurry() {}

// Size implements state.Store.
func (o *openStore) Size() int64 { return 1 }

// Flushed implements state.Store.
func (o *openStore) Flushed() uint64 { return 0 }

// Compactions implements state.Store.
func (o *openStore) Compactions() int64 { return 0 }

// Scrub implements state.Store.
func (o *openStore) Scrub(func(int) error, func(error)) error { return nil }

// DropSwept implements state.Store.
func (o *openStore) DropSwept(context.Context) error { return nil }

// Reclaim implements state.Store.
func (o *openStore) Reclaim(context.Context, int64, float64) error { return nil }

// Purge implements state.Store.
func (o *openStore) Purge(context.Context) error { return nil }

// Halted implements state.Store.
func (o *openStore) Halted() bool { return false }

// Close implements fsm.Store. It does not sync.
func (o *openStore) Close() error { return nil }

// packed is a store that is sent to another node: keys and values, each with its length before it,
// and a checksum at the end. The store is a checkpoint that was made for this, so Close removes it.
type packed struct {
	*bytes.Reader
	close func()
}

// Close implements io.Closer.
func (p packed) Close() error {
	p.close()
	return nil
}

// Pack implements state.Disk.
func (s stores) Pack(path string) (io.ReadCloser, int64, error) {
	s.mu.Lock()
	st := s.stores[path]
	s.mu.Unlock()
	if st == nil {
		return nil, 0, fmt.Errorf("pack %s: there is none", path)
	}
	var data []byte
	for pair, err := range st.live.Scan(nil, nil) {
		if err != nil {
			return nil, 0, err
		}
		data = append(binary.AppendUvarint(data, uint64(len(pair.Key))), pair.Key...)
		data = append(binary.AppendUvarint(data, uint64(len(pair.Value))), pair.Value...)
	}
	data = binary.BigEndian.AppendUint64(data, xxhash.Sum64(data))
	return packed{bytes.NewReader(data), func() { _ = s.Remove(path) }}, int64(len(data)), nil
}

var errDamaged = errors.New("unpack: it is damaged")

// Unpack implements state.Disk.
func (s stores) Unpack(r io.Reader, path string) error {
	b, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	if len(b) < 8 || binary.BigEndian.Uint64(b[len(b)-8:]) != xxhash.Sum64(b[:len(b)-8]) {
		return errDamaged
	}
	b = b[:len(b)-8]
	m := store.NewMem()
	into := m.Batch()
	// field cuts the next key or value off b. If b is damaged, it sets err.
	field := func() (f []byte) {
		n, size := binary.Uvarint(b)
		if size <= 0 || n > uint64(len(b)-size) {
			err = errDamaged
			b = nil
			return nil
		}
		f, b = b[size:size+int(n)], b[size+int(n):]
		return f
	}
	for len(b) > 0 && err == nil {
		key := field()
		value := field()
		if err == nil {
			into.Set(key, value)
		}
	}
	if err = errors.Join(err, into.Commit()); err != nil {
		return err
	}
	s.awaitWrite()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stores[path] = &diskStore{live: m, durable: m.Copy()}
	return nil
}
