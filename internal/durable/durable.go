// Package durable writes files and directories that survive a power cut. Afterwards there
// is either the old content or the new, and never a mixture.
package durable

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// Temporary is the suffix of a file that is being written.
const Temporary = ".tmp"

// WriteFile replaces the content of the file at path by data, with mode 0600. The
// data is on disk when WriteFile returns. It writes and syncs a temporary file,
// renames it, and syncs the directory.
func WriteFile(path string, data []byte) error {
	f, err := os.OpenFile(path+Temporary, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return fmt.Errorf("write file: %w", err)
	}
	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("write file %s: %w", path, err)
	}
	return Rename(path+Temporary, path)
}

// Rename renames a file or directory within its directory. The new name is on disk when
// Rename returns. The content must have been synced before.
func Rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return fmt.Errorf("rename: %w", err)
	}
	return SyncDir(filepath.Dir(to))
}

// SyncDir makes the names in dir durable.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("sync directory: %w", err)
	}
	if err := errors.Join(d.Sync(), d.Close()); err != nil {
		return fmt.Errorf("sync directory %s: %w", dir, err)
	}
	return nil
}

// MakeDir creates dir with mode 0700, in a parent that exists. It is on disk when MakeDir
// returns. An existing directory keeps its mode.
func MakeDir(dir string) error {
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return fmt.Errorf("make directory: %w", err)
	}
	return SyncDir(filepath.Dir(dir))
}
