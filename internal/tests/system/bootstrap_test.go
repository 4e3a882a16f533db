package system

import (
	"io"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/process"
)

func TestABootstrapWaitsForTheNodesButFormsNothingAfterItsTime(t *testing.T) {
	t.Parallel()
	c := newProcesses(t, 1, "--await-bootstrap")
	bootstrap := func(within time.Duration, log io.Writer) error {
		return run(t.Context(), []string{"node", "bootstrap", "--addr", c.nodes[0].HTTP, "--until", time.Now().Add(within).Format(time.RFC3339)}, nil, io.Discard, log)
	}
	c.start(0)
	eventually.True(t, "the node to wait", func() bool {
		_, body, _ := c.get(0, "/readyz")
		return strings.Contains(string(body), "bootstrap")
	})
	if err := bootstrap(-time.Second, io.Discard); err == nil || !strings.Contains(err.Error(), "no cluster is formed") || c.ready(0) {
		t.Fatalf("a late bootstrap: %v", err)
	}

	c.kill(0)
	log, done := &process.Log{}, make(chan error, 1)
	go func() { done <- bootstrap(patience, log) }()
	eventually.True(t, "the first try to fail", func() bool { return strings.Contains(log.String(), "Waiting for the nodes") })
	c.start(0)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	c.awaitReady()
	if err := bootstrap(-time.Second, io.Discard); err != nil {
		t.Errorf("a late bootstrap of a cluster that exists: %v", err)
	}
}

func TestNodesThatLoseAllVolumesFormNoEmptyCluster(t *testing.T) {
	t.Parallel()
	c := newProcesses(t, 3)
	each := func(do func(i int)) {
		for i := range c.nodes {
			do(i)
		}
	}
	startWithDefaults := func(i int) {
		n := c.nodes[i]
		c.launch(n, exec.Command(built(t, binary), "serve", "--node-id", n.ID, "--data-dir", n.Dir, "--http-addr", n.HTTP, "--raft-addr", n.Raft, "--peers", c.nodes.Peers()))
	}
	namesTheCommand := func(i int) {
		eventually.True(t, "the 503 and the log to name the command", func() bool {
			_, body, _ := c.get(i, "/readyz")
			return strings.Contains(string(body), "onced node bootstrap") && strings.Contains(c.nodes[i].Log.String(), "onced node bootstrap")
		})
	}
	each(startWithDefaults)
	each(namesTheCommand)
	if err := run(t.Context(), []string{"node", "bootstrap", "--addr", c.nodes[1].HTTP}, nil, io.Discard, io.Discard); err != nil {
		t.Fatal(err)
	}
	c.awaitReady()

	each(c.kill)
	each(startWithDefaults)
	c.awaitReady()

	each(c.kill)
	each(func(i int) { c.nodes[i].Dir = t.TempDir() })
	each(startWithDefaults)
	each(namesTheCommand)
}
