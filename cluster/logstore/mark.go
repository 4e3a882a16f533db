package logstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/cespare/xxhash/v2"
)

// mark remembers how far the log has reached, so that a lost end is noticed. Suppose the
// disk damages the last write, entries 98 to 100. raft-wal takes that for a write that
// was cut off, drops it, and the log ends with entry 97. But the mark says 100, so the
// node refuses to start. bbolt too drops a damaged last transaction without an error.
//
// The mark is written after each append, but synced only when it is lowered.
// After a power cut it may be behind the log, which makes the check weaker. It is
// never ahead of an intact log.
type mark struct {
	mu    sync.Mutex
	file  File
	kind  byte   // which library keeps the log: walKind or boltKind
	index uint64 // of the last entry that was on disk
}

const (
	markFile    = "mark"
	markVersion = 1
	markSize    = 24 // version, kind, 6 zero bytes, index, xxhash64 of these

	walKind  = 'w'
	boltKind = 'b'
)

// IsBolt reports whether raft-boltdb keeps the entries.
func (s *Store) IsBolt() bool { return s.mark.kind == boltKind }

// File is where a mark is kept.
type File interface {
	io.ReaderAt
	io.WriterAt
	Sync() error
	io.Closer
}

// newMark returns the mark that is kept in f, or begins one if f is empty.
func newMark(f File) (*mark, error) {
	m := &mark{file: f}
	if n, err := f.ReadAt(make([]byte, 1), 0); n == 0 && errors.Is(err, io.EOF) {
		return m, m.set(0)
	}
	return m, m.decode(f)
}

func (m *mark) decode(from io.ReaderAt) error {
	data := make([]byte, markSize)
	if _, err := from.ReadAt(data, 0); err != nil {
		return fmt.Errorf("%w: read file %s: %w", ErrCorrupt, markFile, err)
	}
	if binary.BigEndian.Uint64(data[16:]) != xxhash.Sum64(data[:16]) || data[0] != markVersion {
		return fmt.Errorf("%w: the file %s does not match its digest", ErrCorrupt, markFile)
	}
	m.kind, m.index = data[1], binary.BigEndian.Uint64(data[8:])
	return nil
}

func (m *mark) encode() []byte {
	data := make([]byte, 16, markSize)
	data[0], data[1] = markVersion, m.kind
	binary.BigEndian.PutUint64(data[8:], m.index)
	return binary.BigEndian.AppendUint64(data, xxhash.Sum64(data))
}

// raise notes that the entry at index is on disk.
func (m *mark) raise(index uint64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.set(index)
}

// lower notes that the entries after index are about to be deleted. It syncs, because a
// log that ends before its mark counts as damaged.
func (m *mark) lower(index uint64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if index >= m.index {
		return nil
	}
	if err := m.set(index); err != nil {
		return err
	}
	if err := m.file.Sync(); err != nil {
		return fmt.Errorf("sync file %s: %w", markFile, err)
	}
	return nil
}

func (m *mark) set(index uint64) error {
	m.index = index
	if _, err := m.file.WriteAt(m.encode(), 0); err != nil {
		return fmt.Errorf("write file %s: %w", markFile, err)
	}
	return nil
}
