package logstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/cespare/xxhash/v2"
)

// highWater remembers how far the log has reached, so that a lost end is noticed. Suppose the
// disk damages the last write, entries 98 to 100. raft-wal takes that for a write that
// was cut off, drops it, and the log ends with entry 97. But the high-water index is 100, so the
// node refuses to start. bbolt too drops a damaged last transaction without an error.
//
// The high-water index is written after each append, but synced only when it is lowered.
// After a power cut it may be behind the log, which makes the check weaker. It is
// never ahead of an intact log.
type highWater struct {
	mu    sync.Mutex
	file  File
	kind  byte   // which library keeps the log: walKind or boltKind
	index uint64 // of the last entry that was on disk
}

const (
	highWaterFile    = "mark"
	highWaterVersion = 1
	highWaterSize    = 24 // version, kind, 6 zero bytes, index, xxhash64 of these

	walKind  = 'w'
	boltKind = 'b'
)

// IsBolt reports whether raft-boltdb keeps the entries.
func (s *Store) IsBolt() bool { return s.highWater.kind == boltKind }

// File is where the high-water index is kept.
type File interface {
	io.ReaderAt
	io.WriterAt
	Sync() error
	io.Closer
}

// newHighWater returns the high-water index that is kept in f, or begins one if f is empty.
func newHighWater(f File) (*highWater, error) {
	h := &highWater{file: f}
	if n, err := f.ReadAt(make([]byte, 1), 0); n == 0 && errors.Is(err, io.EOF) {
		return h, h.set(0)
	}
	return h, h.decode(f)
}

func (h *highWater) decode(from io.ReaderAt) error {
	data := make([]byte, highWaterSize)
	if _, err := from.ReadAt(data, 0); err != nil {
		return fmt.Errorf("%w: read file %s: %w", ErrCorrupt, highWaterFile, err)
	}
	if binary.BigEndian.Uint64(data[16:]) != xxhash.Sum64(data[:16]) || data[0] != highWaterVersion {
		return fmt.Errorf("%w: the file %s does not match its digest", ErrCorrupt, highWaterFile)
	}
	h.kind, h.index = data[1], binary.BigEndian.Uint64(data[8:])
	return nil
}

func (h *highWater) encode() []byte {
	data := make([]byte, 16, highWaterSize)
	data[0], data[1] = highWaterVersion, h.kind
	binary.BigEndian.PutUint64(data[8:], h.index)
	return binary.BigEndian.AppendUint64(data, xxhash.Sum64(data))
}

// raise notes that the entry at index is on disk.
func (h *highWater) raise(index uint64) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.set(index)
}

// lower notes that the entries after index are about to be deleted. It syncs, because a
// log that ends before its high-water index counts as damaged.
func (h *highWater) lower(index uint64) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if index >= h.index {
		return nil
	}
	if err := h.set(index); err != nil {
		return err
	}
	if err := h.file.Sync(); err != nil {
		return fmt.Errorf("sync file %s: %w", highWaterFile, err)
	}
	return nil
}

func (h *highWater) set(index uint64) error {
	h.index = index
	if _, err := h.file.WriteAt(h.encode(), 0); err != nil {
		return fmt.Errorf("write file %s: %w", highWaterFile, err)
	}
	return nil
}
