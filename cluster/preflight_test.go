package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/backup"
	"github.com/onced/onced/cluster/datadir"
	"github.com/onced/onced/cluster/state"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/virtual"
)

func orFatal(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// listing has a line for each directory in dir, and for each file with the time of its last write. It leaves out the locks.
func listing(t *testing.T, dir string) (lines string) {
	orFatal(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil && info.IsDir() {
			lines += fmt.Sprintln(path)
		} else if err == nil && !strings.EqualFold(info.Name(), "lock") {
			lines += fmt.Sprintln(path, info.Size(), info.ModTime().UnixNano())
		}
		return err
	}))
	return lines
}

func plant(t *testing.T, dir string, names ...string) {
	for _, name := range names {
		path := filepath.Join(dir, name)
		orFatal(t, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(name), 0o600))
	}
}

// stoppedWithAKey returns a stopped node that has the key "key", and its backup.
func stoppedWithAKey(t *testing.T) (*testCluster, *bytes.Buffer) {
	c, saved := startCluster(t, 1, nil), new(bytes.Buffer)
	c.begin(0, createOf("key", "a@example.com"), 0, fsm.Code_CREATED)
	orFatal(t, c.nodes[0].Backup(t.Context(), saved, nil))
	c.stop(0)
	return c, saved
}

// A restored node loses files, before or after its first start. It also has leftovers, which a start would remove.
func TestARefusedStartChangesNothing(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		_, saved := stoppedWithAKey(t)
		origin := newCluster(t, 1, nil)
		_, err := backup.Restore(origin.dirs[0], "n1", saved)
		orFatal(t, err)
		refuses := func(want string, lost ...string) {
			t.Helper()
			cfg := origin.config(0)
			cfg.DataDir = t.TempDir()
			orFatal(t, os.CopyFS(cfg.DataDir, os.DirFS(origin.dirs[0])))
			plant(t, cfg.DataDir, "state/sending-000002/000005.sst")
			for _, pattern := range lost {
				names, _ := fs.Glob(os.DirFS(cfg.DataDir), pattern)
				for _, name := range names {
					orFatal(t, os.RemoveAll(filepath.Join(cfg.DataDir, name)))
				}
			}
			before := listing(t, cfg.DataDir)
			n, err := openNode(t.Context(), cfg)
			if err == nil {
				orFatal(t, n.Close())
			}
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("without %s the error is %v, want %s", lost, err, want)
			}
			if after := listing(t, cfg.DataDir); after != before {
				t.Errorf("without %s the files have changed from\n%sto\n%s", lost, before, after)
			}
		}
		for _, lost := range []string{"state", "state/store-*", "state/store-*/*"} {
			refuses("content that was restored is missing", lost)
		}

		origin.start(0)
		origin.awaitReady()
		origin.stop(0)
		plant(t, origin.dirs[0], "state/store-000001/000900.sst", "raft/spare", "raft/00000000000000000900-0000000000000009.wal")
		refuses("content that was restored is missing", "state")
		refuses("the log does not match the state", "raft")
		refuses("the log does not match the state", "raft/*")
		refuses("but had reached entry", "raft/*2-*.wal")
		refuses("stable.db beside it is missing", "raft/stable.db")
		refuses("has lost its log", "identity.json", "raft", "state")
		refuses("A disk is lost", "raft")
		refuses("A disk is lost", "identity.json", "raft", "state")

		// After a crash, the store may still be as it was at entry 1, which fits an empty log.
		origin = newCluster(t, 1, nil)
		_, saved = stoppedWithAKey(t)
		_, err = backup.Restore(origin.dirs[0], "n1", saved)
		orFatal(t, err)
		s, err := onDisk(origin.dirs[0]).State(state.Options{})
		orFatal(t, err)
		orFatal(t, s.InitCluster(raft.Configuration{}), s.Close(), onDisk(origin.dirs[0]).MarkStarted())
		refuses("has lost its log")
	})
}

func TestFilesOfOthersSurviveInALinkedState(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c, _ := stoppedWithAKey(t)
		dir, volume := c.dirs[0], filepath.Join(t.TempDir(), "volume")
		link := filepath.Join(dir, datadir.StateDir)
		orFatal(t, os.Rename(link, volume), os.Symlink(volume, link), os.Symlink(dir, filepath.Join(volume, "node")))
		foreign := []string{
			"state/backups/monday", "state/state/CURRENT", "state/store-000001.bak/000005.sst", "state/store-20260131/000005.sst",
			"state/store-000001/MANIFEST.back", "state/store-000001/my.rows", "raft/._00000000000000000001-0000000000000000.wal",
		}
		leftovers := []string{"state/whole/CURRENT", "state/store-000001/0.back", "state/store-000001/generation-0000000007.rows"}
		plant(t, dir, foreign...)
		orFatal(t, backup.WriteStopped(t.Context(), dir, io.Discard, nil))
		plant(t, dir, leftovers...)

		var log bytes.Buffer
		orFatal(t, onDisk(dir).Preflight("n1", false, slog.New(slog.NewTextHandler(&log, nil))))
		if want := "[backups node state store-000001.bak store-20260131]"; !strings.Contains(log.String(), want) {
			t.Errorf("the log is %q, want a warning of %s", &log, want)
		}
		c.start(0)
		c.awaitReady()
		c.begin(0, createOf("key", "b@example.com"), 0, fsm.Code_REPLAY)
		for i, name := range append(foreign, leftovers...) {
			if _, err := os.Stat(filepath.Join(dir, name)); (err == nil) != (i < len(foreign)) {
				t.Errorf("%s exists: %t", name, err == nil)
			}
		}
	})
}

func TestARestoreDeletesNoFilesOfOthers(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		_, saved := stoppedWithAKey(t)
		dir := t.TempDir()
		plant(t, dir, "state/CURRENT", "state/backups/monday")
		before := listing(t, dir)
		if _, err := backup.Restore(dir, "n1", saved); err == nil || !strings.Contains(err.Error(), "it holds state/backups") || listing(t, dir) != before {
			t.Errorf("the error is %v, and the files are\n%s", err, listing(t, dir))
		}
	})
}
