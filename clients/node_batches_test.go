package clients

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/process"
)

// TestBatchesInNode has a cluster of its own, since it lists all resources.
func TestBatchesInNode(t *testing.T) {
	if !slices.Contains(strings.Fields(os.Getenv("ONCED_CLIENTS")), "node") {
		t.Skip("scripts/test clients runs this")
	}
	l := language{name: "node", dir: t.TempDir(), command: []string{"node", "worker.mjs"}}
	if err := installNode(l.dir); err != nil {
		t.Fatal(err)
	}
	l.run(t, "batches", process.StartCluster(t, 3, "--unique", "email").URLs()...)
}
