package ctl

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"

	"github.com/onced/onced/cluster/backup"
)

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
