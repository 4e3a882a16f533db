//go:build !wasip1

package logstore

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"github.com/onced/onced/internal/durable"
)

// maxSegmentBytes is the size of the largest segment. A list of segments with a larger one is
// refused as damaged. Otherwise a start would extend the file to that size, and read all of it.
const maxSegmentBytes = 64 << 20

// openWAL opens a log that raft-wal keeps in segments, files of 16 MiB. This is the life
// of segment 2, which begins with entry 9001:
//
//  1. It is prepared. While segment 1 is in use, zeros are written to the file "spare" in the
//     background (zeroedFS).
//  2. It is created. Entry 9000 fills segment 1. raft-wal adds segment 2 to its list
//     (segmentList), and the spare gets the name of segment 2.
//  3. It is written. Each append adds entries and a commit frame with their CRC, and syncs.
//  4. It is sealed. Entry 18000 fills it, so the same append adds an index of all entries.
//     In the background raft-wal notes that in its list, and creates segment 3.
//     The write buffer of segment 2 is freed (leanFiler).
//  5. It is deleted. After a snapshot raft deletes the entries up to 20000. raft-wal takes
//     segment 2 off its list, and the file is deleted in the background.
//
// The process may be killed at any moment. At the next start segmentList.Load checks and
// repairs the segments on the list, and raft-wal deletes those that are not on it.
func openWAL(dir string, o Options) (Backend, error) {
	if o.SegmentBytes > maxSegmentBytes {
		return nil, fmt.Errorf("a file of %d bytes is too long, at most %d", o.SegmentBytes, maxSegmentBytes)
	}
	o.FS = cmp.Or[types.VFS](o.FS, fs.New())
	files, err := newZeroedFS(privateFS{o.FS}, dir, o.SegmentBytes)
	if err != nil {
		return nil, err
	}
	lastErr := &lastError{Logger: hclog.NewNullLogger()}
	w, err := wal.Open(dir,
		wal.WithMetaStore(&segmentList{dir: dir, files: files}),
		wal.WithSegmentFiler(leanFiler{segment.NewFiler(dir, files)}),
		wal.WithSegmentSize(o.SegmentBytes),
		wal.WithLogger(lastErr))
	if err != nil {
		return nil, errors.Join(err, files.close())
	}
	return walLog{w, files, lastErr}, nil
}

// spareFile is the name of the next segment while it is prepared.
const spareFile = "spare"

// zeroedFS makes raft-wal write to blocks that already hold zeros.
//
// In a new file, blocks are only reserved. The first sync of data in such a block also commits
// the file system's journal, to note that the block is in use, and everybody who shares the disk
// waits for that. With zeros in place, a sync writes data alone. Measured on ext4, it took a
// fifth less time, and a third less processor time.
//
// The first segment is filled when the log is created. Each later one is filled in the background
// before it is needed. If that is not done in time, or the disk is too full, raft-wal gets an
// ordinary file.
type zeroedFS struct {
	types.VFS
	dir  string
	size int64

	spare   chan bool      // depth 1: gets true once the spare is full, or false if filling it failed
	stopped atomic.Bool    // set by close, to end the filling
	wg      sync.WaitGroup // the goroutines that fill the spare and delete segments
}

// newZeroedFS wraps fs, for segments of size bytes in dir. It deletes an old spare,
// because a killed process may have filled only a part of it.
func newZeroedFS(fs types.VFS, dir string, size int) (*zeroedFS, error) {
	z := &zeroedFS{VFS: fs, dir: dir, size: int64(size), spare: make(chan bool, 1)}
	if err := z.removeSpare(); err != nil {
		return nil, err
	}
	z.startSpare()
	if !exists(dir, segmentsFile) {
		z.wg.Wait() // a new log needs it at once
	}
	return z, nil
}

func (z *zeroedFS) sparePath() string { return filepath.Join(z.dir, spareFile) }

func (z *zeroedFS) removeSpare() error {
	if err := os.Remove(z.sparePath()); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("remove spare segment: %w", err)
	}
	return nil
}

// Create implements types.VFS. It takes the spare for the new segment, if that is ready.
func (z *zeroedFS) Create(dir, name string, size uint64) (types.WritableFile, error) {
	select {
	case filled := <-z.spare:
		defer z.startSpare()
		if filled && !exists(dir, name) && os.Rename(z.sparePath(), filepath.Join(dir, name)) == nil {
			return z.OpenWriter(dir, name)
		}
	default: // it is still being filled
	}
	f, err := z.VFS.Create(dir, name, size) // fails if the file exists
	if err != nil {
		return nil, err
	}
	return &segmentFile{WritableFile: f, dir: dir}, nil
}

func (z *zeroedFS) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := z.VFS.OpenWriter(dir, name)
	if err != nil {
		return nil, err
	}
	return &segmentFile{WritableFile: f, dir: dir}, nil
}

// segmentName matches the name of a segment: its first index, and its id.
var segmentName = regexp.MustCompile(`^\d{20}-[\da-f]{16}\.wal$`)

// ListDir implements types.VFS. It lists only segments. raft-wal would call the log corrupt for any other
// *.wal, such as the "._NAME.wal" in a copy from macOS.
func (z *zeroedFS) ListDir(dir string) ([]string, error) {
	names, err := z.VFS.ListDir(dir)
	return slices.DeleteFunc(names, func(name string) bool { return !segmentName.MatchString(name) }), err
}

// Delete implements types.VFS. It deletes a segment in the background, without a sync. raft-wal
// 0.4.2 would delete old segments while appends wait, and sync the directory after each. After a
// snapshot there are some twenty, which takes 200 to 300 ms.
//
// If a segment cannot be deleted, or a power cut brings it back, it is no longer on raft-wal's
// list. raft-wal then deletes it at the next start.
func (z *zeroedFS) Delete(dir, name string) error {
	z.wg.Go(func() { _ = os.Remove(filepath.Join(dir, name)) })
	return nil
}

// startSpare fills the next spare in the background. If that fails, it deletes the spare, because
// the disk may be full.
func (z *zeroedFS) startSpare() {
	z.wg.Go(func() {
		err := z.writeSpare()
		if err != nil {
			_ = z.removeSpare()
		}
		z.spare <- err == nil
	})
}

var errClosing = errors.New("the log is being closed")

func (z *zeroedFS) writeSpare() (err error) {
	f, err := z.VFS.Create(z.dir, spareFile, uint64(z.size))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	zeros := make([]byte, 1<<20)
	for at := int64(0); at < z.size; at += int64(len(zeros)) {
		if z.stopped.Load() {
			return errClosing
		}
		if _, err := f.WriteAt(zeros[:min(int64(len(zeros)), z.size-at)], at); err != nil {
			return err
		}
		// Sync after each MiB, so that a sync of the log never has to wait for all of it.
		if err := f.Sync(); err != nil {
			return err
		}
	}
	return nil
}

// close waits for the deletions, stops filling the spare, and deletes it.
func (z *zeroedFS) close() error {
	z.stopped.Store(true)
	z.wg.Wait()
	return z.removeSpare()
}

// segmentFile is a segment that already has its full length. Its first Sync also syncs its name
// in the directory. Later ones sync only data.
type segmentFile struct {
	types.WritableFile
	dir        string
	nameSynced atomic.Bool
}

func (f *segmentFile) Sync() error {
	if f.nameSynced.Load() {
		return syncData(f.WritableFile) // the rest has been on disk since the first Sync
	}
	if err := f.WritableFile.Sync(); err != nil {
		return err
	}
	if err := durable.SyncDir(f.dir); err != nil {
		return err
	}
	f.nameSynced.Store(true)
	return nil
}

// lastError is a logger that keeps the last error. If raft-wal cannot create the next segment,
// for example because the disk is full, it only logs the reason. The next append fails with
// ErrSealed, and StoreLogs adds that reason.
type lastError struct {
	hclog.Logger
	err atomic.Pointer[error]
}

func (l *lastError) Error(_ string, args ...any) {
	for _, arg := range args {
		if err, ok := arg.(error); ok {
			l.err.Store(&err)
		}
	}
}

// walLog is raft-wal's log. Its GetLog refuses entries that raft has deleted. raft-wal itself
// would return them as long as they are in the segment in use.
type walLog struct {
	*wal.WAL
	files   *zeroedFS
	lastErr *lastError
}

// StoreLogs appends logs. If there is no segment to append to, its error says why.
func (w walLog) StoreLogs(logs []*raft.Log) error {
	err := w.WAL.StoreLogs(logs)
	if reason := w.lastErr.err.Load(); errors.Is(err, wal.ErrSealed) && reason != nil {
		return fmt.Errorf("begin the next file: %w", *reason)
	}
	return err
}

func (w walLog) Close() error { return errors.Join(w.WAL.Close(), w.files.close()) }

func (w walLog) GetLog(index uint64, log *raft.Log) error {
	first, err := w.FirstIndex()
	if err != nil {
		return err
	}
	if index < first {
		return raft.ErrLogNotFound
	}
	if err = w.WAL.GetLog(index, log); err != nil && !errors.Is(err, raft.ErrLogNotFound) {
		// The segment may have been closed during the read, so read again. raft-wal 0.4.2 counts
		// the readers of each version of its list, not of each segment (acquireState). So the
		// last reader of version 2 can close a segment that a reader of version 1 still uses. A
		// damaged entry fails again.
		err = w.WAL.GetLog(index, log)
	}
	return err
}

// privateFS creates raft-wal's files so that only their owner can read them.
type privateFS struct{ types.VFS }

func (p privateFS) Create(dir, name string, size uint64) (types.WritableFile, error) {
	f, err := p.VFS.Create(dir, name, size)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(filepath.Join(dir, name), 0o600); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// segmentList stores raft-wal's list of segments in the file "segments": a line with the xxhash64
// of the rest, and then JSON. raft-wal's own store for the list is a bbolt file. It has no
// digest, and waits forever if another process has locked it.
type segmentList struct {
	dir      string
	files    types.VFS
	readOnly bool // for OpenReadOnly
}

func (s *segmentList) read() (types.PersistentState, error) {
	var state types.PersistentState
	data, err := os.ReadFile(filepath.Join(s.dir, segmentsFile))
	if errors.Is(err, os.ErrNotExist) {
		return state, nil
	}
	if err != nil {
		return state, err
	}
	const line = 17 // 16 hex digits and a newline
	if len(data) < line || fmt.Sprintf("%016x\n", xxhash.Sum64(data[line:])) != string(data[:line]) {
		return state, fmt.Errorf("%w: the file %s does not match its digest", ErrCorrupt, segmentsFile)
	}
	if err := json.Unmarshal(data[line:], &state); err != nil {
		return state, fmt.Errorf("decode %s: %w", segmentsFile, err)
	}
	return state, nil
}

// Load implements types.MetaStore. raft-wal calls it before it opens a segment. So Load also
// checks the segments, and repairs or refuses those with faults that raft-wal would not notice.
func (s *segmentList) Load(string) (types.PersistentState, error) {
	state, err := s.read()
	if err != nil {
		return state, err
	}
	for _, info := range state.Segments {
		if err := s.checkLength(info); err != nil {
			return state, err
		}
	}
	n := len(state.Segments)
	if n == 0 || !state.Segments[n-1].SealTime.IsZero() {
		return state, nil
	}
	tail, err := s.files.OpenWriter(s.dir, segment.FileName(state.Segments[n-1]))
	if errors.Is(err, os.ErrNotExist) {
		return state, nil // raft-wal creates it
	}
	if err != nil {
		return state, err
	}
	defer tail.Close() // its error does not matter: all writes are synced
	if err := rewrite(tail); err != nil {
		return state, err
	}
	return s.finishSeal(tail, state)
}

// rewrite writes the segment in use once more, and syncs it. Suppose the process was killed after
// it wrote entry 7, and before it synced it. Raft then reads entry 7 from the kernel's memory, and
// acknowledges it without another write. A power cut would lose it. A sync alone is not enough:
// after a failed sync, Linux treats the data as written.
func rewrite(f types.WritableFile) error {
	piece, zeros := make([]byte, 64<<10), make([]byte, 64<<10)
	for at := int64(0); ; at += int64(len(piece)) {
		n, err := f.ReadAt(piece, at)
		if !bytes.Equal(piece[:n], zeros[:n]) { // nothing was written where there are zeros
			if _, err := f.WriteAt(piece[:n], at); err != nil {
				return err
			}
		}
		if err == io.EOF {
			return f.Sync()
		}
		if err != nil {
			return err
		}
	}
}

func (s *segmentList) CommitState(state types.PersistentState) error {
	if s.readOnly {
		return nil
	}
	data, err := json.Marshal(state)
	if err != nil {
		return fmt.Errorf("encode %s: %w", segmentsFile, err)
	}
	data = append(fmt.Appendf(nil, "%016x\n", xxhash.Sum64(data)), data...)
	return durable.WriteFile(filepath.Join(s.dir, segmentsFile), data)
}

// types.MetaStore also has methods for raft's term and vote. They are unused: Stable keeps those.
var errNoStable = errors.New("the segments are not a stable store")

func (s *segmentList) GetStable([]byte) ([]byte, error) { return nil, errNoStable }

func (s *segmentList) SetStable([]byte, []byte) error { return errNoStable }

func (s *segmentList) Close() error { return nil }

// checkLength refuses a segment that is shorter than the list says, because each gets its full
// length before anything is written to it. It also refuses a list with a length that no segment
// can have.
func (s *segmentList) checkLength(info types.SegmentInfo) error {
	name := segment.FileName(info)
	if info.SizeLimit > maxSegmentBytes {
		return fmt.Errorf("%w: the file %s says that %s has %d bytes, at most %d", ErrCorrupt, segmentsFile, name, info.SizeLimit, maxSegmentBytes)
	}
	path := filepath.Join(s.dir, name)
	stat, err := os.Stat(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil // raft-wal creates it if it is the last one, and otherwise refuses to start
	}
	if err != nil || stat.Size() >= int64(info.SizeLimit) {
		return err
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if len(bytes.Trim(data, "\x00")) == 0 && info.SealTime.IsZero() { // the process was killed while it created the segment
		if s.readOnly {
			return nil
		}
		return os.Truncate(path, int64(info.SizeLimit))
	}
	return fmt.Errorf("%w: the file %s has %d bytes of %d", ErrCorrupt, name, stat.Size(), info.SizeLimit)
}

// finishSeal repairs the last segment, f, if the process ended while raft-wal 0.4.2 sealed it.
// Otherwise the log would never accept an entry again ("segment is sealed"). There are two cases:
//
//   - The index was written in part. finishSeal overwrites the head of its frame with zeros.
//     raft-wal stops reading there, and the segment stays in use.
//   - The index is whole, but the list does not say so. finishSeal notes the seal in the list, and
//     adds the next segment.
func (s *segmentList) finishSeal(f types.WritableFile, state types.PersistentState) (types.PersistentState, error) {
	entries, indexAt, whole, err := readSeal(f)
	if err != nil || indexAt == 0 {
		return state, err
	}
	if !whole {
		if _, err := f.WriteAt(make([]byte, frameHead), indexAt); err != nil {
			return state, err
		}
		return state, f.Sync()
	}
	tail := &state.Segments[len(state.Segments)-1]
	tail.SealTime = time.Now()
	tail.IndexStart = uint64(indexAt + frameHead)
	tail.MaxIndex = tail.BaseIndex + uint64(entries) - 1
	next := types.SegmentInfo{
		ID:         state.NextSegmentID,
		BaseIndex:  tail.MaxIndex + 1,
		MinIndex:   tail.MaxIndex + 1,
		SizeLimit:  tail.SizeLimit,
		Codec:      tail.Codec,
		CreateTime: time.Now(),
	}
	if err := s.checkLength(next); err != nil { // a full disk may have left a part of it
		return state, err
	}
	state.NextSegmentID++
	state.Segments = append(state.Segments, next)
	return state, s.CommitState(state)
}

// The format of a segment is a header, and then frames. A frame has a head, a payload,
// and padding to a multiple of 8 bytes. The head has the frame's type, 3 zero bytes, and
// the length of the payload. A commit frame has no payload. Instead of a length it has
// the CRC of everything since the commit before.
const (
	fileHead    = 32
	frameHead   = 8
	frameEntry  = 1
	frameIndex  = 2
	frameCommit = 3
)

// readSeal looks for an index in the segment f. It returns the number of entries before it, the
// offset of its frame, and whether it was written completely. Without an index the offset is 0.
func readSeal(f io.ReaderAt) (entries int, indexAt int64, whole bool, err error) {
	var head [frameHead]byte
	crcFrom := int64(0) // where the CRC of the next commit begins
	for at := int64(fileHead); ; {
		if _, err := f.ReadAt(head[:], at); err == io.EOF {
			return entries, indexAt, false, nil
		} else if err != nil {
			return 0, 0, false, err
		}
		size := binary.LittleEndian.Uint32(head[4:])
		switch head[0] {
		case frameEntry:
			if indexAt != 0 {
				return entries, indexAt, false, nil
			}
			entries++
		case frameIndex:
			indexAt = at
		case frameCommit:
			if indexAt != 0 {
				crc := crc32.New(crc32.MakeTable(crc32.Castagnoli))
				_, err := io.Copy(crc, io.NewSectionReader(f, crcFrom, at-crcFrom))
				return entries, indexAt, crc.Sum32() == size, err
			}
			crcFrom, size = at+frameHead, 0 // size was the CRC: a commit has no payload
		default:
			return entries, indexAt, false, nil
		}
		at += frameHead + (int64(size)+7)&^7 // with the padding
	}
}
