package clients

import (
	"bufio"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/process"
)

var chaosProgram = process.Program("onced-chaos", "build", "tools", "./cmd/onced-chaos")

// testChaos runs a library under "scripts/chaos client --thorough", until it has met a kill, a pause and a partition.
func testChaos(t *testing.T, l language) {
	program := "orders" + filepath.Ext(l.command[1])
	chaos, chaosErr := chaosProgram()
	onced, oncedErr := process.Onced()
	cmd := exec.Command(chaos, "client", "--thorough", "--onced", onced, "--timeout", "5m", "--", l.command[0], program)
	cmd.Dir, cmd.Env = l.dir, append(os.Environ(), l.env...)
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	cmd.Stderr = cmd.Stdout
	if err := errors.Join(chaosErr, oncedErr, inErr, outErr, place(l.dir, program, l.dir)); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	for lines := bufio.NewScanner(out); lines.Scan(); {
		t.Log(lines.Text())
		if strings.Contains(lines.Text(), " partition n") {
			_ = in.Close()
		}
	}
	if err := cmd.Wait(); err != nil {
		t.Error(err)
	}
}
