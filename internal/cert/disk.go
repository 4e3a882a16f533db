package cert

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"github.com/onced/onced/internal/durable"
	"github.com/onced/onced/internal/input"
	"github.com/onced/onced/internal/shell"
)

// This file reads and writes the cluster file. Errors say which command fixes them.

func Read(path string) (*File, error) {
	data, err := readClusterFile(path)
	if err != nil {
		return nil, err
	}
	return parseAt(path, data)
}

func readClusterFile(path string) ([]byte, error) {
	data, err := ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cluster file %s does not exist: `onced cert init` makes one for a new cluster. Copy it to every host. If you want no TLS, leave out --tls, and unset ONCED_TLS", path)
	}
	return data, err
}

// parseAt parses the content of the file at path. It refuses a file with a key if every user of the
// host may read or write it.
func parseAt(path string, data []byte) (*File, error) {
	f, err := Parse(data)
	if err != nil {
		return nil, fmt.Errorf("cluster file %s: %w", path, err)
	}
	if info, err := os.Stat(path); err == nil && f.hasKey() && info.Mode().Perm()&0o006 != 0 {
		return nil, fmt.Errorf("cluster file %s has mode %#o, so every user of this host could act as an operator: run chmod o= %s", path, info.Mode().Perm(), path)
	}
	return f, nil
}

// ReadFile reads a file. If this process may not read it, the error says what to change.
func ReadFile(path string) ([]byte, error) {
	data, err := input.ReadSecret(path)
	switch {
	case errors.Is(err, fs.ErrPermission):
		info, statErr := os.Stat(path)
		if statErr != nil {
			return nil, fmt.Errorf("%s cannot be read: this process has no access to its directory", path)
		}
		return nil, fmt.Errorf("%s cannot be read: it has mode %#o, and belongs to another user: chown %s %s", path, info.Mode().Perm(), thisUser(), path)
	case err != nil:
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	if info, err := os.Stat(path); err == nil && len(data) == 0 && info.Mode()&fs.ModeNamedPipe != 0 {
		return nil, fmt.Errorf("%s is a pipe, and onced reads this file more than once: use a regular file, or ONCED_TOKEN for a token", path)
	}
	return data, nil
}

func (f *File) hasKey() bool {
	return slices.ContainsFunc(f.authorities, func(a authority) bool { return a.key != nil })
}

// checkKeys returns an error if f has only the public certificates, which applications get.
func (f *File) checkKeys(path string) error {
	if slices.ContainsFunc(f.authorities, func(a authority) bool { return a.key == nil }) {
		return fmt.Errorf("cluster file %s has no private key: it is the output of `onced cert ca`, for applications. Nodes need the file that `onced cert init` made", path)
	}
	return nil
}

// Create writes the cluster file of a new cluster, readable only for this user. It fails if there
// is a file at path.
func (f *File) Create(path string) error {
	data, err := f.Encode()
	if err != nil {
		return err
	}
	out, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%s exists: a second CA would split the cluster. `onced cert rotate %s` replaces the CA while the nodes run", path, shell.Quoted(path))
	} else if err != nil {
		return fmt.Errorf("write cluster file: %w", err)
	}
	_, err = out.Write(data)
	if err = errors.Join(err, out.Sync(), out.Close()); err != nil {
		return errors.Join(fmt.Errorf("write cluster file %s: %w", path, err), os.Remove(path))
	}
	return durable.SyncDir(filepath.Dir(path))
}

// Replace replaces the file at path, and keeps its owner and mode.
func (f *File) Replace(path string) error {
	if err := f.checkKeys(path); err != nil {
		return err
	}
	path, err := filepath.EvalSymlinks(path)
	if err != nil {
		return fmt.Errorf("replace cluster file: %w", err)
	}
	old, err := os.Stat(path)
	if err != nil {
		return fmt.Errorf("replace cluster file: %w", err)
	}
	data, err := f.Encode()
	if err != nil {
		return err
	}
	next := path + ".next"
	if err := durable.WriteFile(next, data); err != nil {
		return err
	}
	if err := keepOwner(next, old); err != nil {
		return errors.Join(err, os.Remove(next))
	}
	return durable.Rename(next, path)
}

// thisUser returns the user of this process for chown, such as "onced:". The colon stands for the
// user's group.
func thisUser() string {
	id := strconv.Itoa(os.Geteuid())
	if u, err := user.LookupId(id); err == nil { // not user.Current, which may trust $USER
		return u.Username + ":"
	}
	return id + ":"
}

func keepOwner(path string, old fs.FileInfo) error {
	if s, ok := old.Sys().(*syscall.Stat_t); ok {
		if err := os.Chown(path, int(s.Uid), int(s.Gid)); err != nil {
			return fmt.Errorf("keep the owner of the file: %w", err)
		}
	}
	return os.Chmod(path, old.Mode().Perm())
}
