//go:build !wasip1

package logstore

import (
	"sync"

	"github.com/hashicorp/raft-wal/types"
)

// leanFiler frees the writer of a segment once that is sealed. raft-wal 0.4.2 would read from the writer until the
// segment is deleted, and so keep its buffer, which has up to twice the size of the largest append. With appends
// of just over 2 MiB, as in a catch-up, each segment of 16 MiB would keep 4 MiB of heap.
type leanFiler struct{ types.SegmentFiler }

func (f leanFiler) Create(info types.SegmentInfo) (types.SegmentWriter, error) {
	return f.wrap(f.SegmentFiler.Create, info)
}

func (f leanFiler) RecoverTail(info types.SegmentInfo) (types.SegmentWriter, error) {
	return f.wrap(f.SegmentFiler.RecoverTail, info)
}

func (f leanFiler) wrap(open func(types.SegmentInfo) (types.SegmentWriter, error), info types.SegmentInfo) (types.SegmentWriter, error) {
	w, err := open(info)
	if err != nil {
		return nil, err
	}
	return &leanSegment{SegmentWriter: w, filer: f, info: info}, nil
}

// leanSegment is a writer at first, and then a sealedSegment.
type leanSegment struct {
	// mu guards SegmentWriter. Append, Sealed and ForceSeal read it without mu, as raft-wal calls one at a time.
	// Nothing waits for the disk while it is held, or one slow read would stop all appends.
	mu sync.Mutex
	types.SegmentWriter
	filer types.SegmentFiler
	info  types.SegmentInfo
}

func (s *leanSegment) Append(entries []types.LogEntry) error {
	if err := s.SegmentWriter.Append(entries); err != nil {
		return err
	}
	sealed, indexStart, err := s.Sealed()
	if sealed && err == nil {
		s.freeWriter(indexStart)
	}
	return err
}

// ForceSeal is how raft-wal seals a segment that is not full, when the end of the log is cut off.
func (s *leanSegment) ForceSeal() (indexStart uint64, err error) {
	if indexStart, err = s.SegmentWriter.ForceSeal(); err == nil {
		s.freeWriter(indexStart)
	}
	return indexStart, err
}

// freeWriter replaces the writer with a reader. indexStart is the offset of the index that has sealed the file.
func (s *leanSegment) freeWriter(indexStart uint64) {
	s.info.IndexStart, s.info.MaxIndex = indexStart, s.LastIndex()
	r, err := s.filer.Open(s.info)
	if err != nil {
		return // the writer goes on serving reads, which only costs memory
	}
	s.mu.Lock()
	writer := s.SegmentWriter
	s.SegmentWriter = &sealedSegment{r, s.info}
	s.mu.Unlock()
	_ = writer.Close() // all writes are synced
}

func (s *leanSegment) current() types.SegmentWriter {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.SegmentWriter
}

func (s *leanSegment) GetLog(index uint64) (*types.PooledBuffer, error) {
	from := s.current()
	entry, err := from.GetLog(index)
	if err != nil && from != s.current() { // freeWriter has closed it during the read
		return s.GetLog(index)
	}
	return entry, err
}

func (s *leanSegment) LastIndex() uint64 { return s.current().LastIndex() }
func (s *leanSegment) Close() error      { return s.current().Close() }

// sealedSegment reads a sealed segment as raft-wal does after a start.
type sealedSegment struct {
	types.SegmentReader
	info types.SegmentInfo
}

func (s sealedSegment) Append([]types.LogEntry) error { return types.ErrSealed }
func (s sealedSegment) Sealed() (bool, uint64, error) { return true, s.info.IndexStart, nil }
func (s sealedSegment) ForceSeal() (uint64, error)    { return s.info.IndexStart, nil }
func (s sealedSegment) LastIndex() uint64             { return s.info.MaxIndex }
