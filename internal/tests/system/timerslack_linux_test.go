package system

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/onced/onced/internal/timers"
)

func init() { programs["timerslack"] = printTimerSlack }

// printTimerSlack coarsens the timers like serve, and prints the result.
func printTimerSlack() {
	err := timers.Coarsen(context.Background())
	slack, errRead := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	fmt.Println(slack, os.Args[1:], err, errRead)
}

func TestASidecarHasCoarseTimers(t *testing.T) {
	t.Parallel()
	sidecar := newProcesses(t, 1)
	sidecar.runGateway(0, startProcesses(t, 1), "--listen", freeAddr(t), "--upstream", "http://"+freeAddr(t), byAuthorization)
	sidecar.awaitReady()
	slack, err := os.ReadFile(fmt.Sprintf("/proc/%d/timerslack_ns", sidecar.nodes[0].Cmd.Process.Pid))
	if os.IsPermission(err) {
		t.Skip("it takes CAP_SYS_NICE to read the timer slack of another process")
	}
	if string(slack) != "5000000\n" {
		t.Errorf("the timer slack is %q ns, %v", slack, err)
	}
}

func TestAConfigurationMayComeFromAPipe(t *testing.T) {
	t.Parallel()
	sidecar := newProcesses(t, 1)
	cmd := exec.Command(built(t, binary), "gateway", "--config", "/dev/stdin", "--listen", freeAddr(t), "--metrics-addr", sidecar.nodes[0].HTTP)
	cmd.Stdin = strings.NewReader(fmt.Sprintf("service: shop\nnamespace: shared\nnodes: [%q]\nupstream: http://%s\n", startProcesses(t, 1).nodes[0].HTTP, freeAddr(t)))
	sidecar.launch(sidecar.nodes[0], cmd)
	sidecar.awaitReady()
}
