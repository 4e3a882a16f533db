package system

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// What the docs promise of the program.
const (
	exitSettings = 78               // the exit status if a restart with the same settings would fail again
	stopTimeout  = 20 * time.Second // a node that stops then cuts off requests to its API
)

// run runs a command of onced. If it fails, the error is the reason that it printed last.
func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) error {
	onced, err := binary()
	if err != nil {
		return err
	}
	var said strings.Builder
	cmd := exec.CommandContext(ctx, onced, args...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = stdin, stdout, io.MultiWriter(stderr, &said)
	err = cmd.Run()
	if _, reason, found := strings.Cut("\n"+said.String(), "\nonced: "); found && err != nil {
		return errors.New(strings.TrimSpace(reason))
	}
	return err
}

// operate runs a command of onced, and returns what it prints.
func operate(t *testing.T, stdin io.Reader, args ...string) (stdout, stderr string, err error) {
	t.Helper()
	var out, said bytes.Buffer
	err = run(t.Context(), args, stdin, &out, &said)
	return out.String(), said.String(), err
}

// mustRun runs a command of onced, which must succeed.
func mustRun(t *testing.T, args ...string) {
	t.Helper()
	if err := run(t.Context(), args, nil, io.Discard, io.Discard); err != nil {
		t.Fatalf("%v: %v", args, err)
	}
}

// must runs a command against the first node, and returns what it prints.
func (c *processes) must(args ...string) string {
	c.t.Helper()
	out, said, err := operate(c.t, nil, append(args, "--addr", c.nodes[0].HTTP)...)
	if err != nil {
		c.t.Fatalf("%v: %v\n%s%s", args, err, out, said)
	}
	return out
}

// outputOf runs a command of a program, which must succeed, and returns its output.
func outputOf(t *testing.T, program func() (string, error), args ...string) string {
	t.Helper()
	path := built(t, program)
	var stderr bytes.Buffer
	cmd := exec.Command(path, args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("onced %v: %v\n%s", args, err, &stderr)
	}
	return string(out)
}

// version returns the release of the current program.
func version(t *testing.T) string {
	t.Helper()
	return strings.Fields(outputOf(t, binary, "version"))[1]
}

// writeFile returns the path of a new file with these settings.
func writeFile(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "onced.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}
