package system

import (
	"context"
	"os/exec"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/process"
)

func TestTheGoLibraryCompletesBurstsWith1024Files(t *testing.T) {
	if testing.Short() {
		t.Skip("makes 25,000 calls")
	}
	t.Parallel()
	program, err := process.Program("bursts", "build", ".", "./internal/tests/system/testdata/bursts")()
	if err != nil {
		t.Fatal(err)
	}
	nodes := process.StartCluster(t, 3)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	out, err := exec.CommandContext(ctx, program, nodes.URLs()...).CombinedOutput()
	if t.Logf("%s", out); err != nil {
		t.Fatal(err)
	}
}
