package system

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/needs"
)

// terminal is a directory in which a reader pastes blocks of the manual. Unlike in paste, the shell
// has no set -e, so it goes on after a failed command unless the block itself prevents that.
type terminal struct {
	t          *testing.T
	shell, dir string
	env        []string
	printed    string // by the last commands, on both outputs
}

// oncedThatFails is the terminal's onced. If $FAILING is a part of its arguments, it prints a
// line and fails, like a command whose connection breaks halfway.
const oncedThatFails = `#!/bin/sh
case "$*" in *"${FAILING:-no command}"*) echo '{"id":"half","data":0}'; exit 1 ;; esac
exec "$PROGRAM" "$@"
`

// newTerminal returns a terminal that has onced and bin/onced, with ONCED_ADDR set to the nodes of c.
func newTerminal(t *testing.T, shell string, c *processes) *terminal {
	t.Helper()
	if shell != "bash" && testing.Short() {
		t.Skip("the short tests need no shell but bash")
	}
	m := &terminal{t: t, shell: needs.Program(t, shell, shell), dir: t.TempDir()}
	bin := filepath.Join(m.dir, "bin")
	if err := os.Mkdir(bin, 0o755); err != nil {
		t.Fatal(err)
	}
	m.env = []string{"HOME=" + m.dir, "PATH=" + bin + ":" + os.Getenv("PATH"), "PROGRAM=" + built(t, binary)}
	if c != nil {
		var addrs []string
		for _, n := range c.nodes {
			addrs = append(addrs, n.HTTP)
		}
		m.env = append(m.env, "ONCED_ADDR="+strings.Join(addrs, ","))
	}
	// If this process wrote the file, a parallel test's child could hold it open: "text file busy".
	m.succeeds("cat >bin/onced <<'END'\n" + oncedThatFails + "END\nchmod +x bin/onced")
	return m
}

// try runs commands in a new shell, and reports whether their exit status is 0.
func (m *terminal) try(commands string) bool {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), 3*patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, m.shell, "-c", commands)
	cmd.Dir, cmd.Env, cmd.WaitDelay = m.dir, m.env, patience
	out, err := cmd.CombinedOutput()
	if _, exited := errors.AsType[*exec.ExitError](err); ctx.Err() != nil || err != nil && !exited {
		m.t.Fatalf("%s\n%v: %s", commands, err, out)
	}
	m.printed = string(out)
	return err == nil
}

func (m *terminal) succeeds(commands string) {
	m.t.Helper()
	if !m.try(commands) {
		m.t.Fatalf("these commands fail:\n%s\nThey print:\n%s", commands, m.printed)
	}
}

func (m *terminal) fails(commands string) {
	m.t.Helper()
	if m.try(commands) {
		m.t.Fatalf("these commands must fail:\n%s\nThey print:\n%s", commands, m.printed)
	}
}

// failsAt is fails, while each call of onced with these arguments fails.
func (m *terminal) failsAt(arguments, commands string) {
	m.t.Helper()
	m.fails("export FAILING='" + arguments + "'\n" + commands)
}

// file returns the content of a file, or "" if it does not exist.
func (m *terminal) file(name string) string {
	m.t.Helper()
	content, err := os.ReadFile(filepath.Join(m.dir, name))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		m.t.Fatal(err)
	}
	return string(content)
}

func (m *terminal) wantsFile(name, want string) {
	m.t.Helper()
	if got := m.file(name); got != want {
		m.t.Fatalf("%s has %q, want %q. The last commands printed:\n%s", name, got, want, m.printed)
	}
}

// blockOf returns the only block of a page that has this text. It leaves out the line that exports
// the addresses of the page's example nodes.
func blockOf(t *testing.T, page, text string) string {
	t.Helper()
	found := slices.DeleteFunc(pastedFrom(t, "../../../docs/"+page), func(b pasted) bool { return !strings.Contains(b.commands, text) })
	if len(found) != 1 {
		t.Fatalf("%d blocks of docs/%s have %q; want 1", len(found), page, text)
	}
	return regexp.MustCompile(`(?m)^export .*ONCED_ADDR=.*\n`).ReplaceAllString(found[0].commands, "")
}
