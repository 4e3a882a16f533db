package ctl

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"time"

	"github.com/onced/onced/cluster/backup"
	"github.com/onced/onced/cmd/onced/internal/console"
	"github.com/onced/onced/internal/durable"
)

// tempPrefix is the prefix of the name of a backup that is being written.
const tempPrefix = ".onced-backup-"

// tempName matches such a name, which os.CreateTemp ends with a number.
var tempName = regexp.MustCompile("^" + regexp.QuoteMeta(tempPrefix) + `\d+$`)

// removeUnfinished removes the files of backups that were killed: those that have not changed for
// an hour. A running backup writes to its file all the time.
func removeUnfinished(dir string) {
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if !tempName.MatchString(e.Name()) {
			continue
		}
		if info, err := e.Info(); err == nil && time.Since(info.ModTime()) > time.Hour {
			os.Remove(filepath.Join(dir, e.Name()))
		}
	}
}

// saveBackup writes the backup to path. It writes a temporary file in the same directory, checks
// and syncs it, and renames it. The file is readable only for this user, as it contains every
// response. If path is a link, its target is replaced. If it is a device or a pipe, saveBackup
// writes to it directly.
func saveBackup(path string, content io.Reader, notes io.Writer) (size int64, err error) {
	if _, err := os.Lstat(path); err == nil {
		if path, err = filepath.EvalSymlinks(path); err != nil {
			return 0, fmt.Errorf("write backup: %w", err)
		}
	}
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			return 0, fmt.Errorf("write backup: %w", err)
		}
		if console.IsTerminal(f) {
			return 0, errors.Join(fmt.Errorf("%s is %w", path, errTerminal), f.Close())
		}
		size, err = copyBackup(f, content)
		return size, errors.Join(err, f.Close())
	}
	removeUnfinished(filepath.Dir(path))
	f, err := os.CreateTemp(filepath.Dir(path), tempPrefix+"*")
	if err != nil {
		return 0, fmt.Errorf("write backup: %w", err)
	}
	defer func() {
		if err != nil {
			f.Close()
			os.Remove(f.Name())
		}
	}()
	if size, err = copyBackup(f, content); err != nil {
		return 0, err
	}
	if err = errors.Join(f.Sync(), f.Close()); err != nil {
		return 0, fmt.Errorf("write backup: %w", err)
	}
	kept, err := keepIfOfAnotherCluster(path, f.Name())
	if err != nil {
		return 0, err
	}
	if kept != "" {
		fmt.Fprintf(notes, "Note: the former backup is from another cluster, or cannot be read, so it is kept as %s. Delete it when you no longer need it.\n", kept)
	}
	return size, durable.Rename(f.Name(), path)
}

// keepIfOfAnotherCluster gives the file at path a second name, unless the backup at newer may replace it.
// It returns that name, or "". A cluster that has lost its volumes comes back empty, under a new id, and
// its first scheduled backup must not replace the only copy of the data.
//
//	no file, or no backup       replaced
//	of the same cluster         replaced
//	of the cluster 5f0c…        kept as onced.backup.5f0c…
//	its head cannot be read     kept as onced.backup.unknown-20260301T100000, after its modification time
func keepIfOfAnotherCluster(path, newer string) (kept string, _ error) {
	id, err := clusterOfBackup(path)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, backup.ErrNoBackup) {
		return "", nil
	}
	if err != nil || !clusterID.MatchString(id) {
		info, err := os.Stat(path)
		if err != nil {
			return "", fmt.Errorf("keep the former backup: %w", err)
		}
		id = "unknown-" + info.ModTime().UTC().Format("20060102T150405")
	} else if own, _ := clusterOfBackup(newer); own == id {
		return "", nil
	}
	kept = path + "." + id
	if os.Link(path, kept) == nil { // so path never lacks a file
		return kept, nil
	}
	if err := os.Rename(path, kept); err != nil { // the file system has no links, or kept has an older backup of that cluster
		return "", fmt.Errorf("keep the former backup: %w", err)
	}
	return kept, nil
}

var clusterID = regexp.MustCompile(`^[0-9a-f-]{36}$`)

func clusterOfBackup(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	info, err := backup.ReadHead(f)
	return info.ClusterID, err
}
