//go:build !wasip1

package store

import (
	"bufio"
	"errors"
	"io"
	"os"
	"path"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// privateFS lets only the owner use files and directories. Pebble asks for 0666 and 0755, and has
// no setting for that. Without a write-ahead log, it creates them only by the methods below.
type privateFS struct{ vfs.FS }

func (fs privateFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, c)
	return private(f, err, name)
}

func (fs privateFS) Lock(name string) (io.Closer, error) {
	f, err := fs.FS.Lock(name)
	return private(f, err, name)
}

func (fs privateFS) MkdirAll(dir string, _ os.FileMode) error { return fs.FS.MkdirAll(dir, 0o700) }

func (fs privateFS) Unwrap() vfs.FS { return fs.FS }

// private restricts the mode of a file that was just created. Until then its directory, with mode
// 0700, keeps others out.
func private[F io.Closer](f F, err error, name string) (F, error) {
	if err != nil {
		return f, err
	}
	if err := os.Chmod(name, 0o600); err != nil {
		var none F
		return none, errors.Join(err, f.Close())
	}
	return f, nil
}

// markerFS orders the steps of a switch to a new MANIFEST. Pebble creates that file, creates its marker, removes
// the old marker, and only then syncs the directory. If a file system reorders these steps, a power cut could leave
// no marker, or one that names no file.
type markerFS struct{ vfs.FS }

func (fs markerFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if err := fs.syncBeforeMarker(name); err != nil {
		return nil, err
	}
	return fs.FS.Create(name, c)
}

func (fs markerFS) Remove(name string) error {
	if err := fs.syncBeforeMarker(name); err != nil {
		return err
	}
	return fs.FS.Remove(name)
}

func (fs markerFS) Unwrap() vfs.FS { return fs.FS }

func (fs markerFS) syncBeforeMarker(name string) error {
	if isMarker, _ := path.Match(ManifestMarker, fs.PathBase(name)); !isMarker {
		return nil
	}
	dir, err := fs.OpenDir(fs.PathDir(name))
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// bufferedFile collects what Pebble writes to an SSTable. Pebble would make a system call for each block of 8 KiB,
// which takes the kernel much more CPU time than a few large writes.
type bufferedFile struct {
	vfs.File
	buffer *bufio.Writer
}

func (f bufferedFile) Write(p []byte) (int, error) { return f.buffer.Write(p) }
func (f bufferedFile) Sync() error                 { return errors.Join(f.buffer.Flush(), f.File.Sync()) }
func (f bufferedFile) SyncData() error             { return errors.Join(f.buffer.Flush(), f.File.SyncData()) }
func (f bufferedFile) Close() error                { return errors.Join(f.buffer.Flush(), f.File.Close()) }

func (f bufferedFile) SyncTo(length int64) (fullSync bool, err error) {
	if err := f.buffer.Flush(); err != nil {
		return false, err
	}
	return f.File.SyncTo(length)
}
