package main

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
)

func TestACommandAsksWithTheTokenItIsGiven(t *testing.T) {
	var got string
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if got = r.Header.Get("Authorization"); got != "Bearer onced_a_file" && got != "Bearer onced_a_variable" {
			w.WriteHeader(http.StatusUnauthorized)
		}
		w.Write([]byte(`{"keys":[]}`))
	}))
	defer node.Close()
	ask := func(args ...string) error {
		args = append([]string{"key", "list", "--addr", node.Listener.Addr().String()}, args...)
		return run(t.Context(), args, nil, new(bytes.Buffer), new(bytes.Buffer))
	}
	file := func(content string) string {
		path := filepath.Join(t.TempDir(), "token")
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	wants := func(err error, want string) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("it says %v, want %q in it", err, want)
		}
	}
	wants(ask(), "or a token with ONCED_TOKEN or --token-file")
	t.Setenv("ONCED_TOKEN", "onced_a_variable\n")
	if err := ask(); err != nil || got != "Bearer onced_a_variable" {
		t.Errorf("with the variable it sends %q (%v)", got, err)
	}
	if err := ask("--token-file", file("onced_a_file\r\n")); err != nil || got != "Bearer onced_a_file" {
		t.Errorf("with a file it sends %q (%v)", got, err)
	}
	wants(ask("--token-file", file("\n")), "is empty")
	pipe, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer pipe.Close()
	fmt.Fprintln(w, "onced_a_file")
	w.Close()
	for _, flag := range []string{"--token-file", "--tls"} {
		wants(ask(flag, fmt.Sprint("/dev/fd/", pipe.Fd())), "is a pipe")
	}
	wants(ask("--token-file", "/nowhere"), "--token-file /nowhere: no such file")
	wants(ask("--token-file", file("onced_a\nonced_b")), "does not contain a token")
	if os.Geteuid() != 0 { // root may read every file
		path := file("onced_a")
		if err := os.Chmod(path, 0); err != nil {
			t.Fatal(err)
		}
		wants(ask("--token-file", path), "--token-file "+path+" cannot be read: it has mode 0, and belongs to another user: chown ")
	}
	t.Setenv("ONCED_TOKEN", "s3cret")
	if err := ask(); err == nil || strings.Contains(err.Error(), "s3cret") || !strings.Contains(err.Error(), "ONCED_TOKEN does not contain a token") {
		t.Errorf("with something else it says %v", err)
	}
}

// TestATokenInPlainTextGetsAWarning runs commands that are cancelled before they connect.
func TestATokenInPlainTextGetsAWarning(t *testing.T) {
	t.Setenv("ONCED_TOKEN", "onced_a_variable")
	for _, tc := range []struct {
		args  string
		warns bool
	}{
		{"--addr 127.0.0.1:8001,192.0.2.1:8001", true},
		{"--addr http://n1:8001", true},
		{"--addr http://n1:8001 --insecure", false},
		{"--addr https://n1:8001,localhost:8001,[::1]:8001", false},
	} {
		synctest.Test(t, func(t *testing.T) { // an interrupted command has only a second to read its flags
			interrupted, cancel := context.WithCancel(t.Context())
			cancel()
			var stderr bytes.Buffer
			err := run(interrupted, append([]string{"key", "get", "k"}, strings.Fields(tc.args)...), nil, new(bytes.Buffer), &stderr)
			if got := stderr.String(); err == nil || strings.HasPrefix(got, "Warning: the token is sent to ") != tc.warns {
				t.Errorf("%s: warned %q (%v), want a warning: %t", tc.args, got, err, tc.warns)
			}
		})
	}
}
