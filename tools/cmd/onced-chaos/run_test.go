package main

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/onced/onced/internal/tests/needs"
	"github.com/onced/onced/internal/tests/process"
	"github.com/onced/onced/tools/chaos/history"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func oncedFile(t *testing.T) string {
	t.Helper()
	path, err := process.Onced()
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// called runs the program and returns what it printed, and its exit status.
func called(ctx context.Context, args ...string) (out string, status int) {
	var stdout, stderr bytes.Buffer
	err := run(ctx, args, &stdout, &stderr)
	if err != nil {
		stderr.WriteString(err.Error())
	}
	return stdout.String() + stderr.String(), statusOf(err)
}

// writeHistory writes a history of a create and its replay with this digest.
func writeHistory(t *testing.T, digest string) (name string) {
	t.Helper()
	span := func(d time.Duration) history.Nano { return history.Span(d) }
	h := &history.History{
		Run: history.Run{Nodes: []string{"n1"}},
		Calls: []*history.Call{
			{ID: 1, Node: "n1", Kind: history.Create, Key: "k", TTL: span(time.Hour), End: span(time.Millisecond), Response: &history.Response{Status: 201, Digest: "d"}},
			{ID: 2, Node: "n1", Kind: history.Create, Key: "k", TTL: span(time.Hour), Begin: span(time.Second), End: span(2 * time.Second), Final: true,
				Response: &history.Response{Status: 201, Digest: digest, Replayed: true}},
		},
		End: &history.End{},
	}
	name = filepath.Join(t.TempDir(), "history.ndjson")
	file, err := os.Create(name)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(history.Write(file, h), file.Close()); err != nil {
		t.Fatal(err)
	}
	return name
}

// The exit status is the verdict.
func TestExitStatus(t *testing.T) {
	ended, end := context.WithCancel(t.Context())
	end()
	for _, test := range []struct {
		name string
		ctx  context.Context
		args []string
		want int
		says string
	}{
		{"a changed byte", t.Context(), []string{"check", writeHistory(t, "e")}, exitInvalid, "same-bytes"},
		{"too few calls", t.Context(), []string{"check", writeHistory(t, "d")}, exitInconclusive, "only 2 calls"},
		{"no history", t.Context(), []string{"check", "nothing.ndjson"}, exitInconclusive, "nothing.ndjson"},
		{"no such command", t.Context(), []string{"destroy"}, exitInconclusive, "destroy"},
		{"a duration of nothing", t.Context(), []string{"run", "--duration", "0s"}, exitInconclusive, "at least 1s"},
		{"interrupted", ended, []string{"selftest"}, exitInconclusive, "interrupted"},
		{"help", t.Context(), []string{"--help"}, exitValid, "Exit status"},
	} {
		t.Run(test.name, func(t *testing.T) {
			out, status := called(test.ctx, test.args...)
			if status != test.want || !strings.Contains(out, test.says) {
				t.Errorf("its exit status is %d, not %d, or it does not say %q:\n%s", status, test.want, test.says, out)
			}
		})
	}
}

func TestARunSaysWhatIsNotInstalledBeforeItStartsAnything(t *testing.T) {
	needs.Root(t, "give nodes hosts of their own, which is what the programs are for")
	t.Setenv("PATH", t.TempDir())
	for args, want := range map[string]string{
		"run": "iproute2 e2fsprogs iptables strace", "run --faults=kill-node": "iproute2 e2fsprogs",
		"measure failover": "iproute2 e2fsprogs iptables strace",
	} {
		t.Chdir(t.TempDir())
		said, status := called(t.Context(), strings.Fields(args)...)
		if made, err := os.ReadDir("."); status != exitInconclusive || !strings.HasPrefix(said, "not installed: ") || !strings.Contains(said, "(apt-get install "+want+")") || len(made) > 0 {
			t.Errorf("%s: its exit status is %d, it made %v (%v), and it said %s", args, status, made, err, said)
		}
	}
}
