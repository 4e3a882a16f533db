//go:build !wasip1

package logstore

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/go-hclog"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"github.com/onced/onced/internal/durable"
)

// The directory of a log has these files, and highWaterFile.
const (
	boltFile     = "log.db"    // the entries, if raft-boltdb keeps them
	stableFile   = "stable.db" // raft's term and vote
	segmentsFile = "segments"  // raft-wal's list of its files
)

// Open opens the log in dir, or creates it. The parent of dir must exist. A new log is
// kept by raft-wal, or by raft-boltdb if o.Bolt is set. An existing one keeps its library.
func Open(dir string, o Options) (*Store, error) {
	o = o.withDefaults()
	if err := durable.MakeDir(dir); err != nil {
		return nil, fmt.Errorf("open log: %w", err)
	}
	if err := checkFiles(dir); err != nil {
		return nil, fmt.Errorf("open log %s: %w", dir, err)
	}
	m, err := openHighWater(dir, o.Bolt)
	if err != nil {
		return nil, fmt.Errorf("open log %s: %w", dir, err)
	}
	var b Backend
	err = guard(func() (err error) { // the libraries panic on damaged files
		if m.kind == boltKind {
			b, err = openBolt(filepath.Join(dir, boltFile))
		} else {
			b, err = openWAL(dir, o)
		}
		return err
	})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open log %s: %w", dir, err), m.file.Close())
	}
	s, err := newStore(b, m, o)
	if err != nil {
		return nil, fmt.Errorf("open log %s: %w", dir, err)
	}
	return s, nil
}

// checkFiles refuses a log that has lost its list of segments, or highWaterFile, which is the first file to be created.
func checkFiles(dir string) error {
	if !exists(dir, highWaterFile) && (exists(dir, boltFile) || exists(dir, segmentsFile) || exists(dir, stableFile)) {
		return fmt.Errorf("%w: the file %s is missing", ErrCorrupt, highWaterFile)
	}
	return checkListed(dir)
}

// checkListed refuses segments that have entries but no list, because raft-wal would delete them. No crash leaves
// such files: the list is on disk before the first entry is written, and is replaced in one step.
func checkListed(dir string) error {
	if exists(dir, segmentsFile) {
		return nil
	}
	for _, info := range findSegments(dir) {
		data, err := os.ReadFile(filepath.Join(dir, segment.FileName(info)))
		if err != nil {
			return err
		}
		if len(bytes.TrimLeft(data, "\x00")) > 0 {
			return fmt.Errorf("%w: the file %s is missing. No entry was deleted: see \"A list of files is missing\" in docs/runbook.md", ErrCorrupt, segmentsFile)
		}
	}
	return nil
}

// Files returns the paths of all files that the log in dir may need now. Not all of them exist.
func Files(dir string) (paths []string) {
	names := []string{highWaterFile, stableFile, boltFile, segmentsFile}
	list, _ := (&segmentList{dir: dir}).read() // a start reports a list that cannot be read
	for _, info := range list.Segments {
		names = append(names, segment.FileName(info))
	}
	for _, name := range names {
		paths = append(paths, filepath.Join(dir, name))
	}
	return paths
}

// openHighWater opens the high-water index in dir, or creates it.
func openHighWater(dir string, bolt bool) (*highWater, error) {
	m := &highWater{kind: walKind}
	if bolt {
		m.kind = boltKind
	}
	path := filepath.Join(dir, highWaterFile)
	if !exists(path) {
		if err := durable.WriteFile(path, m.encode()); err != nil {
			return nil, err
		}
	}
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	m.file = f
	// Sync the high-water index: the last process may have lowered it, and died before its sync. Otherwise we might
	// delete entries from the log's end, and a power cut bring back the higher one: they would look lost.
	if err := errors.Join(m.decode(f), f.Sync()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return m, nil
}

// readHighWater returns a copy of the high-water index in dir. If there is none, it is 0.
func readHighWater(dir string) (*highWater, error) {
	data, err := os.ReadFile(filepath.Join(dir, highWaterFile))
	m := &highWater{file: fileCopy(data)}
	if errors.Is(err, os.ErrNotExist) {
		return m, nil
	}
	if err != nil {
		return nil, err
	}
	return m, m.decode(m.file)
}

// exists reports whether there is a file or directory at the path that elem makes.
func exists(elem ...string) bool {
	_, err := os.Stat(filepath.Join(elem...))
	return err == nil
}

// OpenReadOnly returns the entries or the error that Open would, but changes no file. A missing log is empty.
func OpenReadOnly(dir string) (s *Store, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("open log %s: %w", dir, err)
		}
	}()
	if err := checkFiles(dir); err != nil {
		return nil, err
	}
	m, err := readHighWater(dir)
	if err != nil {
		return nil, err
	}
	var b Backend
	err = guard(func() (err error) {
		if m.kind == boltKind && exists(dir, boltFile) {
			b, err = openExistingBolt(filepath.Join(dir, boltFile), true)
			return err
		}
		files := readOnlyFS{fs.New(), map[string]fileCopy{}}
		b, err = wal.Open(dir,
			wal.WithMetaStore(&segmentList{dir: dir, files: files, readOnly: true}),
			wal.WithSegmentFiler(segment.NewFiler(dir, files)),
			wal.WithLogger(hclog.NewNullLogger()))
		return err
	})
	if err != nil {
		return nil, err
	}
	return newStore(b, m, Options{}.withDefaults())
}

// readOnlyFS keeps in memory what raft-wal, which has no read-only mode, repairs or creates when it opens a log.
type readOnlyFS struct {
	types.VFS
	copies map[string]fileCopy // by name
}

// ListDir returns nothing, because raft-wal lists segments only to delete the unused ones.
func (readOnlyFS) ListDir(string) ([]string, error) { return nil, nil }

func (readOnlyFS) Delete(_, _ string) error { return os.ErrPermission }

func (readOnlyFS) Create(_, _ string, _ uint64) (types.WritableFile, error) { return fileCopy{}, nil }

func (r readOnlyFS) OpenWriter(dir, name string) (_ types.WritableFile, err error) {
	if r.copies[name] == nil {
		r.copies[name], err = os.ReadFile(filepath.Join(dir, name))
	}
	return r.copies[name], err
}

// fileCopy is a file in memory that cannot grow.
type fileCopy []byte

func (f fileCopy) ReadAt(p []byte, at int64) (int, error) { return bytes.NewReader(f).ReadAt(p, at) }

func (f fileCopy) WriteAt(p []byte, at int64) (int, error) {
	if at+int64(len(p)) > int64(len(f)) {
		return 0, os.ErrPermission
	}
	return copy(f[at:], p), nil
}

func (fileCopy) Sync() error { return nil }

func (fileCopy) Close() error { return nil }
