package system

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/onced/onced/internal/tests/needs"
)

// memoryGroup creates a cgroup with a memory limit, and returns the file to add processes by.
func memoryGroup(t *testing.T, limit int64) (processes string) {
	t.Helper()
	needs.Root(t, "make a cgroup")
	for root, file := range map[string]string{"/sys/fs/cgroup": "memory.max", "/sys/fs/cgroup/memory": "memory.limit_in_bytes"} {
		dir, err := os.MkdirTemp(root, "onced-test-")
		if err != nil {
			continue
		}
		t.Cleanup(func() { _ = os.Remove(dir) })
		// This file is missing if the directory is no cgroup.
		f, err := os.OpenFile(filepath.Join(dir, file), os.O_WRONLY, 0)
		if err != nil {
			continue
		}
		_, err = f.WriteString(strconv.FormatInt(limit, 10))
		f.Close()
		if err == nil {
			return filepath.Join(dir, "cgroup.procs")
		}
	}
	t.Skip("this test needs a cgroup with a memory limit, and this machine lets root make none") // even CI may run in a container
	return ""
}

func TestANodeHeedsTheMemoryLimitOfItsCgroup(t *testing.T) {
	t.Parallel()
	const limit = 256 << 20
	processes := memoryGroup(t, limit)
	c := newProcesses(t, 1)
	bin := built(t, c.binary)
	p := c.nodes[0]
	c.launch(p, exec.Command("sh", "-c", `echo $$ > "$0" && exec "$@"`, processes,
		bin, "serve", "--data-dir", p.Dir, "--http-addr", p.HTTP, "--raft-addr", p.Raft))
	c.awaitReady()
	if got, want := c.metrics(0)["go_gc_gomemlimit_bytes"], float64(limit*9/10-limit/8); got != want { // a tenth is spare, an eighth for caches
		t.Errorf("its heap may have %v bytes, want %v", got, want)
	}
}
