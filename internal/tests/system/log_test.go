package system

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/internal/tests/eventually"
)

func TestADirectoryOfAnotherNodeIsASettingToCorrect(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	made, err := peer.OpenDir(dir, "n1")
	if err != nil {
		t.Fatal(err)
	}
	if err := made.Close(); err != nil {
		t.Fatal(err)
	}
	onced := built(t, binary)
	cmd := exec.Command(onced, "serve", "--node-id", "n2", "--data-dir", dir, "--http-addr", freeAddr(t), "--raft-addr", freeAddr(t), "--log-format", "json")
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != exitSettings || !json.Valid(out) || !strings.Contains(string(out), "it belongs to node n1, not to n2: start with --node-id n1") {
		t.Errorf("%v: %s", err, out)
	}
}

// First nobody reads the log, then its reader ends, and then the terminal closes. A request in
// flight must still get its response.
func TestANodeServesWithoutAReaderOfItsLog(t *testing.T) {
	t.Parallel()
	g := &gated{up: startUpstream(t), processes: newProcesses(t, 1), addrs: []string{freeAddr(t)}}
	reader, log := fullPipe(t)
	bin := built(t, binary)
	node := g.nodes[0]
	command := exec.Command(bin, "serve", "--data-dir", node.Dir, "--http-addr", node.HTTP, "--raft-addr", node.Raft,
		"--gateway-addr", g.addrs[0], "--upstream", "http://"+g.up.addr, withGuests)
	command.Stderr = log
	g.launch(node, command)
	log.Close()
	g.awaitReady()
	held := g.holding(0, "/held", "order-1")
	reader.Close()
	eventually.True(t, "a line to be dropped", func() bool {
		_, metrics, _ := g.get(0, "/metrics")
		return bytes.Contains(metrics, []byte("\nonced_log_lines_dropped_total ")) && !bytes.Contains(metrics, []byte("\nonced_log_lines_dropped_total 0\n"))
	})
	g.signal(0, syscall.SIGHUP)
	eventually.True(t, "the node to stop", func() bool { return !g.ready(0) })
	g.signal(0, syscall.SIGHUP)
	g.up.open("/held")
	(<-held).wantsFirst(http.StatusCreated, "run 1 of order-1")
	g.awaitExit(0)
	if !node.Cmd.ProcessState.Success() {
		t.Errorf("the node ended with %v", node.Cmd.ProcessState)
	}
}

// fullPipe returns a pipe that blocks writes until it is read.
func fullPipe(t *testing.T) (r, w *os.File) {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close(); w.Close() })
	for written, tries := 0, 0; written == 0; tries++ { // on a busy machine the deadline may pass before the write begins
		much := make([]byte, 4<<20)
		_ = w.SetWriteDeadline(time.Now().Add(100 * time.Millisecond))
		if written, err = w.Write(much); !errors.Is(err, os.ErrDeadlineExceeded) || tries == 100 {
			t.Fatalf("the pipe is not full: %v", err)
		}
	}
	return r, w
}
