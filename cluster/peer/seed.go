package peer

import (
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/onced/onced/internal/durable"
	"github.com/onced/onced/internal/limits"
)

// `onced restore` fills the data directory of each node of a new cluster from a backup. The SHA-256
// of the backup is then the seed of these nodes. They form a cluster only if all have the same
// seed, because Raft takes for granted that all begin with the same content. A node that joins the
// cluster later has no seed, because the leader sends it all content.

const (
	// restoringDir is where the content is written, before it gets its name.
	restoringDir = ".restoring"
	// contentFile is a file that all restored content has. Package state writes it last.
	contentFile = "CURRENT"
	// halfIdentity is what is left if the process is killed while it writes the identity.
	halfIdentity = identityName + durable.Temporary
)

// CreateSeeded makes path the data directory of a node of a new cluster. path must be missing or
// empty. fill creates the directory that it is given, with the content of the backup, and returns
// the seed. CreateSeeded then renames that directory to path/stateDir.
//
// The file with the node's identity is written last. If the process is killed before, the directory
// belongs to no node, and CreateSeeded can be called again. If it fails, it removes all that it has
// made.
func CreateSeeded(path, nodeID, stateDir string, fill func(dir string) (seed [32]byte, err error)) error {
	if !limits.IsName(nodeID) {
		return fmt.Errorf("node id %q: %s", nodeID, IDRule)
	}
	if err := checkUnused(path, stateDir); err != nil {
		return err
	}
	_, err := os.Stat(path)
	madePath := errors.Is(err, fs.ErrNotExist)
	if err := makePrivate(path); err != nil {
		return fmt.Errorf("make data directory %s: %w", path, err)
	}
	lock, err := takeLock(path)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := checkUnused(path, stateDir); err != nil { // another process may have been first
		return err
	}
	if err := createSeeded(path, nodeID, stateDir, fill); err != nil {
		return errors.Join(err, removeMade(path, stateDir, madePath))
	}
	return nil
}

func createSeeded(path, nodeID, stateDir string, fill func(dir string) (seed [32]byte, err error)) error {
	dir := filepath.Join(path, restoringDir)
	for _, left := range []string{dir, filepath.Join(path, stateDir)} { // left by a process that was killed
		if err := os.RemoveAll(left); err != nil {
			return err
		}
	}
	seed, err := fill(dir)
	if err != nil {
		return err
	}
	if err := durable.Rename(dir, filepath.Join(path, stateDir)); err != nil {
		return err
	}
	id := newIdentity(nodeID)
	id.Seed = hex.EncodeToString(seed[:])
	return save(fileKeeper{path: path}, id)
}

// removeMade removes what CreateSeeded has made. madePath is true if that includes path itself.
func removeMade(path, stateDir string, madePath bool) error {
	var errs []error
	for _, entry := range []string{identityName, halfIdentity, stateDir, restoringDir, lockName} {
		errs = append(errs, os.RemoveAll(filepath.Join(path, entry)))
	}
	if madePath {
		errs = append(errs, os.Remove(path))
	}
	return errors.Join(errs...)
}

// checkUnused returns an error if there is data at path. It ignores lost+found, and what a killed
// restore leaves: the lock, hidden files, halfIdentity and the restored content. The data directory
// of a node always has more than these.
func checkUnused(path, stateDir string) error {
	entries, err := os.ReadDir(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read data directory %s: %w", path, withoutPath(err))
	}
	for _, e := range entries {
		switch {
		case e.Name() == lockName, e.Name() == halfIdentity, e.Name() == "lost+found", strings.HasPrefix(e.Name(), "."):
		case e.Name() == stateDir && isContent(filepath.Join(path, stateDir)):
		default:
			return NotEmptyError(path, e.Name())
		}
	}
	return nil
}

// NotEmptyError refuses a restore into the data directory path, because that has the file name.
func NotEmptyError(path, name string) error {
	return fmt.Errorf("data directory %s is not empty (it holds %s): a backup is restored into a new one, name it with --data-dir", path, name)
}

// isContent reports whether dir is empty, or was filled by a restore. Otherwise it may belong to
// another program that uses the same name.
func isContent(dir string) bool {
	entries, err := os.ReadDir(dir)
	return err == nil && (len(entries) == 0 || slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() == contentFile }))
}

// validSeed reports whether s can be a seed. "" means none.
func validSeed(s string) bool {
	return s == "" || len(s) == 64 && strings.Trim(s, "0123456789abcdef") == ""
}

// checkSeed returns an error if this node and the peer that it met have different seeds. It is
// called while they form a cluster.
func checkSeed(self local, m meeting) error {
	if m.hello.Seed == self.seed {
		return nil
	}
	what := "was restored from another backup than this node"
	switch {
	case self.seed == "":
		what = "was restored from a backup and this node was not"
	case m.hello.Seed == "":
		what = "was not restored from the backup that this node was"
	}
	return ownRefusal(self, CodeSeedDiffers, "%s %s: run `onced restore` with the same file, into an empty data directory, for every node of the new cluster", m.peer.ID, what)
}

// Seeded reports whether the node began with the content of a backup.
func (d *Dir) Seeded() bool { return d.identity().Seed != "" }
