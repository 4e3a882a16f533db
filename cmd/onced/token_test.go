package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"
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

func TestATokenIsSentInPlainTextOnlyToLoopbackOrWithInsecure(t *testing.T) {
	var tokens atomic.Int32
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "" {
			tokens.Add(1)
		}
		w.WriteHeader(http.StatusForbidden)
	}))
	defer node.Close()
	local := node.Listener.Addr().String()
	other := strings.Replace(local, "127.0.0.1", "0.0.0.0", 1) // it counts as another host, but reaches the same listener
	const refusal = "in plain text: pass the output of `onced cert ca` with --tls, or pass --insecure"
	try := func(line string, refused, sent bool) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // ends a --wait that misses the refusal
		defer cancel()
		tokens.Store(0)
		err := run(ctx, strings.Fields(line), strings.NewReader("{}"), io.Discard, io.Discard)
		if strings.Contains(fmt.Sprint(err), refusal) != refused || tokens.Load() > 0 != sent {
			t.Errorf("%s: error %v, and %d tokens were sent", line, err, tokens.Load())
		}
	}
	try("key get k --addr "+other, false, false) // without a token
	t.Setenv("ONCED_TOKEN", "onced_a_variable")
	for _, command := range []string{"key get k", "status", "status --wait 1h", "backup -", "resource import -"} {
		try(command+" --addr "+other, true, false)
		try(command+" --addr http://"+other, true, false)
		try(command+" --insecure --addr "+other, false, true)
		try(command+" --addr "+local, false, true)
	}
	try("key get k --addr "+local+","+other, true, false)
	try("key get k --addr https://"+other, false, false)
	try("backup --check - --addr "+other, false, false)

	gateway := "config gateway --read-files --service shop --namespace shared --upstream " + node.URL + " --nodes " + other
	try(gateway, true, false)
	try(gateway+" --insecure", false, false)
}
