//go:build !wasip1

package store

import (
	"errors"
	"io"
	"os"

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
