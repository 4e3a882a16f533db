package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// newTerminal returns a pseudo-terminal, as `kubectl exec -t` gives to a command.
func newTerminal(t *testing.T) *os.File {
	t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { master.Close() })
	n, err := unix.IoctlGetInt(int(master.Fd()), unix.TIOCGPTN)
	if err := errors.Join(err, unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0)); err != nil {
		t.Fatal(err)
	}
	terminal, err := os.OpenFile(fmt.Sprint("/dev/pts/", n), os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { terminal.Close() })
	return terminal
}

func TestABackupPassesNoTerminal(t *testing.T) {
	terminal, s := newTerminal(t), newStandIn(t, 200, sealed("content\n"))
	for _, args := range [][]string{
		{"backup", "-", "--addr", s.addr()},
		{"backup", terminal.Name(), "--force", "--addr", s.addr()},
		{"backup", "-", "--data-dir", t.TempDir()},
		{"backup", "--check", "-"},
		{"restore", "-", "--data-dir", t.TempDir()},
	} {
		if err := run(t.Context(), args, terminal, terminal, io.Discard); err == nil || !strings.Contains(err.Error(), "a terminal, which would corrupt the backup") || s.got == "POST /v1/backup/stored" {
			t.Fatalf("%v: error %v, last request %s", args, err, s.got)
		}
	}
}
