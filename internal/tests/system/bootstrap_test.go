package system

import (
	"io"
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
