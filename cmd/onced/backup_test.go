package main

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestABackupOfAnotherClusterIsKept(t *testing.T) {
	lost, empty := newResourceRig(t), newResourceRig(t)
	path := filepath.Join(t.TempDir(), "onced.backup")
	// backUp replaces the file, and returns the files that are kept beside it.
	backUp := func(r *resourceRig, want int) []string {
		t.Helper()
		stdout, stderr, err := operate(t, nil, "backup", "--force", path, "--addr", r.addr)
		kept, _ := filepath.Glob(path + ".*")
		if err != nil || len(kept) != want || strings.Count(stdout, "\n") != 1 {
			t.Fatalf("error %v, stdout %q, stderr %q, kept %q, want %d", err, stdout, stderr, kept, want)
		}
		return kept
	}
	wantsResources := func(file, count string) {
		t.Helper()
		if summary, _, err := operate(t, nil, "backup", "--check", file); err != nil || !strings.Contains(summary, "Resources: "+count) {
			t.Errorf("%s: %q, %v, want %s resources", file, summary, err, count)
		}
	}
	backUp(lost, 0)
	lost.succeeds("create a --data 1", "")
	backUp(lost, 0)
	backUp(empty, 1)
	kept := backUp(empty, 1)[0]
	wantsResources(kept, "1")
	wantsResources(path, "0")

	lost.succeeds("create b --data 1", "")
	backUp(lost, 2)
	backUp(empty, 2)
	wantsResources(kept, "2")

	if err := os.Truncate(path, 30); err != nil { // within its head
		t.Fatal(err)
	}
	backUp(empty, 3)
}

func TestStandardOutputBecomesPrivateOnlyIfItIsAFile(t *testing.T) {
	file, pipe := filepath.Join(t.TempDir(), "file"), filepath.Join(t.TempDir(), "pipe")
	if err := errors.Join(os.WriteFile(file, nil, 0), syscall.Mkfifo(pipe, 0), os.Chmod(file, 0o644), os.Chmod(pipe, 0o644)); err != nil {
		t.Fatal(err)
	}
	node := newStandIn(t, 200, sealed("content"))
	for path, want := range map[string]os.FileMode{file: 0o600, pipe: 0o644} {
		stdout, err := os.OpenFile(path, os.O_RDWR, 0) // does not wait for a reader
		if err != nil {
			t.Fatal(err)
		}
		defer stdout.Close()
		if err := run(t.Context(), []string{"backup", "-", "--addr", node.addr()}, nil, stdout, io.Discard); err != nil {
			t.Fatal(err)
		}
		if info, err := stdout.Stat(); err != nil || info.Mode().Perm() != want {
			t.Errorf("%s: %v, %v, want mode %o", path, info.Mode(), err, want)
		}
	}
}
