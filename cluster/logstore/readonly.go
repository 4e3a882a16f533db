//go:build !wasip1

package logstore

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/go-hclog"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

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
