package system

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// putMarkersBack begins the runbook's commands for a store without its markers.
const putMarkersBack = "store=/var/lib/onced/"

func TestTheRunbookPutsTheMarkersBack(t *testing.T) {
	t.Parallel()
	c := startProcesses(t, 1)
	k := c.createSome(5, 100, 0)
	node := c.nodes[0]
	stopAndDeleteEmptyFiles := func() {
		c.terminate(0)
		removeEmpty(t, node.Dir)
	}

	stopAndDeleteEmptyFiles()
	c.start(0) // the log still has everything
	c.awaitReady()
	k.stand(c, 0)

	// After a restore, only the store has the keys.
	backup := c.must("backup", "-")
	c.terminate(0)
	node.Dir = filepath.Join(t.TempDir(), "restored")
	_, _, err := operate(t, strings.NewReader(backup), "restore", "-", "--data-dir", node.Dir)
	orFatal(t, err)
	c.start(0)
	c.awaitReady()
	stopAndDeleteEmptyFiles()
	c.stopsWith(0, c.startAgain(0), "marker.format-version.* is missing")

	runbook := readManual(t, "runbook.md")
	here := strings.NewReplacer("/var/lib/onced", node.Dir, "runuser -u onced -- onced", `"`+built(t, binary)+`"`, "runuser -u onced -- ", "")
	said, err := exec.Command("sh", "-c", here.Replace(runbook.find(putMarkersBack).text)).CombinedOutput()
	if err != nil || !strings.HasSuffix(string(said), "nothing is lost\n") {
		t.Fatalf("%v: %s", err, said)
	}
	c.start(0)
	c.awaitReady()
	k.stand(c, 0)
	// Pebble would have replaced the marker of an older format.
	if markers := files(t, node.Dir, "state", "store-*", "marker.format-version.*"); !strings.Contains(markers[0], "version.000001.") {
		t.Errorf("the runbook's format is not that of %q", markers)
	}
}

// removeEmpty removes the empty files and directories below dir, as some clean-up jobs and copies do.
func removeEmpty(t *testing.T, dir string) {
	entries, err := os.ReadDir(dir)
	orFatal(t, err)
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		info, err := entry.Info()
		orFatal(t, err)
		if info.IsDir() {
			removeEmpty(t, path)
			_ = os.Remove(path) // fails unless it is empty now
		} else if info.Size() == 0 {
			orFatal(t, os.Remove(path))
		}
	}
}
