package main

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/httpserver"
)

func TestNoGatewayIsCutOffByARotation(t *testing.T) {
	file := filepath.Join(t.TempDir(), "onced.pem")
	if err := run(t.Context(), []string{"cert", "init", file}, nil, io.Discard, io.Discard); err != nil {
		t.Fatal(err)
	}
	k, err := cert.Open(cert.Config{File: file, Node: "n1", Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var removed atomic.Bool // the first node of --addr was removed, and the next one is asked
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if removed.CompareAndSwap(true, false) {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintf(w, `{"nodes":[{"id":"n1","cluster_file":%q}],"gateways":[{"name":"web-1:9001","missing_authority":"onced cluster AB"}]}`, k.Digest())
	})}
	go server.Serve(httpserver.Listener(l, 10, securePort(k, "api", true)))
	defer server.Close()
	rotate := func(args ...string) (string, error) {
		var out bytes.Buffer
		err := run(t.Context(), append([]string{"cert", "rotate", file, "--addr", l.Addr().String() + ",https://" + l.Addr().String()}, args...), nil, &out, io.Discard)
		return out.String(), err
	}
	removed.Store(true)
	if out, err := rotate(); err == nil || !strings.HasPrefix(err.Error(), `the gateway web-1:9001 does not trust "onced cluster AB" yet`) || !strings.Contains(err.Error(), "--force") || out != "" {
		t.Errorf("it says %q (%v)", out, err)
	}
	if out, err := rotate("--force"); err != nil || !strings.Contains(out, "step 1 of 3") {
		t.Errorf("with --force it says %q (%v)", out, err)
	}
}

// TestEveryNodeLearnsOfAGateway: the first node may have been removed, and no other node hears from it.
func TestEveryNodeLearnsOfAGateway(t *testing.T) {
	removed, second := newStandIn(t, 204, ""), newStandIn(t, 204, "")
	c := &gatewayCmd{Nodes: []string{removed.addr(), second.addr()}}
	if err := c.reportSettings(t.Context(), status.Gateway{Name: "web-1:9001"}, func() {}); err != nil {
		t.Fatal(err)
	}
	if want := `POST /v1/cluster/gateways {"name":"web-1:9001","service":"","settings_digest":""}`; second.got != want {
		t.Errorf("the second node got %q, want %q", second.got, want)
	}
}
