package cluster

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/virtual"
)

func TestANodeStopsWhenItsFilesAreRemoved(t *testing.T) {
	t.Parallel()
	for name, pattern := range map[string]string{"directory": ".", "segments": "raft/*.wal", "bolt": "raft/log.db", "votes": "raft/stable.db"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			virtual.Test(t, func(t *testing.T) {
				c := newCluster(t, 1, boltLog(name == "bolt"))
				c.start(0)
				c.awaitReady()
				n := c.nodes[0]
				c.nodes[0] = nil
				defer n.Close() // which may fail without its files
				paths, _ := filepath.Glob(filepath.Join(c.dirs[0], pattern))
				for _, path := range paths {
					if err := os.Rename(path, filepath.Join(t.TempDir(), "removed")); err != nil { // unlike RemoveAll, in one step
						t.Fatal(err)
					}
				}
				select {
				case err := <-n.Fatal():
					if name != "directory" && !strings.Contains(err.Error(), "was removed") { // without it, a write may fail first
						t.Errorf("it says %q", err)
					}
				case <-time.After(testTimeout):
					t.Fatal("it runs on")
				}
				if n.Ready() == nil {
					t.Error("it is still ready")
				}
			})
		})
	}
}
