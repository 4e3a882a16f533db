package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/onced/onced/cmd/onced/internal/ctl"
	_ "github.com/onced/onced/internal/tests/cleanenv"
	"github.com/onced/onced/internal/tests/virtual"
)

// patience is the time limit of every wait in these tests. A test that reaches it has failed.
const patience = 45 * time.Second

// TestMain stops a test that calls `onced serve` in this process. That command executes itself again
// at its start, which would start all tests again. Tests with processes are in internal/tests/system.
func TestMain(m *testing.M) {
	ctl.ProbeTimeout = patience // or a stalled machine would change which node a command asks
	ctl.Dial = virtual.DialContext
	const inProcess = "TESTED_IN_PROCESS"
	pid := strconv.Itoa(os.Getpid())
	if os.Getenv(inProcess) == pid {
		panic("a test has served in this process: run onced in one of its own")
	}
	os.Setenv(inProcess, pid)
	m.Run()
}

// operate runs onced in this process.
func operate(t *testing.T, stdin io.Reader, args ...string) (stdout, stderr string, err error) {
	t.Helper()
	var out, said bytes.Buffer
	err = run(t.Context(), args, stdin, &out, &said)
	return out.String(), said.String(), err
}

func TestAnErrorStaysTextInATerminal(t *testing.T) {
	var out strings.Builder
	report(errors.New("\x1b[2J\u202e\xff"), &out)
	if !strings.Contains(out.String(), `\`) || !utf8.ValidString(out.String()) || strings.ContainsFunc(out.String(), func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }) {
		t.Errorf("it prints %+q", &out)
	}
}

func TestASignalEndsARestoreFromAPipeThatSendsNothing(t *testing.T) {
	silent, _ := io.Pipe()
	defer silent.Close()
	interrupted, interrupt := context.WithCancel(t.Context())
	interrupt()
	if err := run(interrupted, []string{"restore", "-", "--data-dir", filepath.Join(t.TempDir(), "data")}, silent, io.Discard, io.Discard); err == nil || err.Error() != "interrupted" {
		t.Errorf("it ends with %v", err)
	}
}

// A container's health check runs in the environment of its node.
func TestACommandAcceptsTheInsecureVariableAsANodeDoes(t *testing.T) {
	for _, value := range []string{`"true"`, "true\r"} {
		t.Setenv("ONCED_INSECURE", value)
		var c cli
		if _, err := parse(&c, []string{"ready"}, io.Discard); err != nil || !c.Ready.Insecure {
			t.Errorf("%q gives %v, %v", value, c.Ready.Insecure, err)
		}
	}
}

func TestTheHelpNamesTheVariablesOfRestoreAndCallsOncedAService(t *testing.T) {
	t.Setenv("ONCED_DATA_DIR", "")
	for args, want := range map[string]string{"restore --help": "(ONCED_DATA_DIR)", "--help": "an idempotency service"} {
		var help strings.Builder
		if _, err := parse(&cli{}, strings.Fields(args), &help); err != nil || !strings.Contains(help.String(), want) || strings.Contains(help.String(), "()") {
			t.Errorf("%s: %v\n%s", args, err, &help)
		}
	}
}
