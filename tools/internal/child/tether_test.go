package child

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"testing"
	"time"
)

// The test starts itself as the parent. The parent's children share its output, so that ends when all have ended.
func TestNoProcessOutlivesAKilledParent(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	if os.Getenv("IS_PARENT") != "" {
		for _, paused := range []bool{false, true} {
			r, err := Start("sleep", os.DevNull, exec.Command("sleep", "120"), func(cmd *exec.Cmd) error {
				cmd.Stdout = os.Stdout
				signal.Ignore(syscall.SIGHUP) // for the child alone, so that only the tether can end it
				defer signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
				return cmd.Start()
			})
			must(err)
			if paused {
				must(r.Process.Signal(syscall.SIGSTOP))
			}
		}
		fmt.Println("started")
		_, _ = io.Copy(io.Discard, os.Stdin) // until it is killed
		return
	}
	output, w, err := os.Pipe()
	must(err)
	defer output.Close()
	must(output.SetReadDeadline(time.Now().Add(time.Minute)))
	parent := exec.CommandContext(t.Context(), os.Args[0], "-test.run", t.Name())
	parent.Env, parent.Stdout = append(os.Environ(), "IS_PARENT=1"), w
	_, err = parent.StdinPipe()
	must(err)
	must(parent.Start())
	must(w.Close())
	if line, err := bufio.NewReader(output).ReadString('\n'); line != "started\n" {
		t.Fatalf("the parent says %q, %v", line, err)
	}
	must(parent.Process.Kill())
	_ = parent.Wait() // its status is that of the signal
	if _, err := io.ReadAll(output); err != nil {
		t.Errorf("a child is still there: %v", err)
	}
}
