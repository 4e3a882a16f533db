package child

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

func start(t *testing.T, cmd *exec.Cmd) *Run {
	t.Helper()
	r, err := Start("server", filepath.Join(t.TempDir(), "log"), cmd, nil)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestAServerGetsOnlyTheChosenSettingsOfTheShell(t *testing.T) {
	t.Setenv("ONCED_TLS", "onced.pem")
	t.Setenv("ONCED_AWAIT_BOOTSTRAP", "true")
	t.Setenv("ONCED_LOG_STORE", "bolt")
	t.Setenv("TLS", "other")
	for want, env := range map[string][]string{"other\n": nil, "bolt other\n": EnvWithoutCluster()} {
		cmd := exec.Command("sh", "-c", "echo $ONCED_TLS $ONCED_AWAIT_BOOTSTRAP $ONCED_LOG_STORE $TLS")
		cmd.Env = env
		r := start(t, cmd)
		if err := r.Failure(); err != nil || string(LogTail(r.log)) != want {
			t.Errorf("it printed %q, error %v; want %q", LogTail(r.log), err, want)
		}
	}
}

func TestAServerThatEndedByItselfIsReportedWithItsLastLines(t *testing.T) {
	r := start(t, exec.Command("sh", "-c", `echo "$0"; echo disk full >&2; exit 3`, strings.Repeat("x", 3000)))
	if err := r.Failure(); err == nil || err.Error() != "server ended with exit status 3\ndisk full\n" {
		t.Errorf("its failure is %v", err)
	}
	if err := Stop(syscall.SIGTERM, time.Minute, r); err == nil || err.Error() != "server had ended by itself: exit status 3" {
		t.Errorf("Stop returned %v", err)
	}
}

// The server and its child share one output, so that ends when both have ended.
func TestStopKillsAServerThatIgnoresTheSignalAndItsChild(t *testing.T) {
	output, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer output.Close()
	if err := output.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("sh", "-c", "trap '' TERM; sleep 120 & echo; wait")
	cmd.Stdout = w
	r := start(t, cmd)
	w.Close()
	if _, err := output.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	if err := Stop(syscall.SIGTERM, time.Millisecond, r); err != nil || r.Up() || r.Failure() == nil {
		t.Errorf("Stop returned %v, and the server ended with %v", err, r.Failure())
	}
	if _, err := io.ReadAll(output); err != nil {
		t.Errorf("the child is still there: %v", err)
	}
}
