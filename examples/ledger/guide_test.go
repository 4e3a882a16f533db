package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/internal/tests/needs"
	"github.com/onced/onced/internal/tests/process"
)

const guide = "README.md"

// TestTheGuideCanBePasted runs the guide's commands in one shell. Each block must print what the
// guide shows below it, and together they must write the file with which the guide ends.
func TestTheGuideCanBePasted(t *testing.T) {
	t.Parallel()
	d := newSchema(t)
	needs.Program(t, "curl", "curl")
	needs.Program(t, "psql", "postgresql-client")
	dir, addrs := t.TempDir(), loopback.FreeFor(t, 6)
	node, raft, gateway, metrics, shop, provider := addrs[0], addrs[1], addrs[2], addrs[3], addrs[4], addrs[5]
	_, shopPort, _ := net.SplitHostPort(shop)
	slow := holdSlowCharge(t, provider)
	elsewhere := strings.NewReplacer(
		"postgresql://shop@localhost/shop", "'"+d.url(postgres.addr)+"'",
		"127.0.0.1:8001", node, "127.0.0.1:9001", gateway, "127.0.0.1:9101", metrics, "127.0.0.1:9900", shop,
		"serve --data-dir", "serve --http-addr "+node+" --raft-addr "+raft+" --data-dir",
		"bin/ledger ", "PROCESSOR_ADDR="+slow+" "+dir+"/ledger ", "../../bin/", dir+"/", "bin/", dir+"/",
		"rm -r gateway.yaml", "cd "+dir+"; cp gateway.yaml complete.yaml; cp guide-data/*.log .; rm -r gateway.yaml",
		"gateway.yaml", dir+"/gateway.yaml", "guide-data", dir+"/guide-data",
		// A reader has half a second to act during a charge. A busy machine may need longer.
		"sleep 0.5", "curl -s "+slow+"/arrived",
		// If such a machine stalls the node for half a second, the gateway rightly warns of that.
		"grep -c WARN guide-data/gateway.log", "grep -v 'a node of the cluster' "+dir+"/guide-data/gateway.log | grep -c WARN",
		"--wait 30s", "--wait 90s", "--retry 30 ", "--retry 90 ", "--path /charges ", "--timeout 60s --wait 2m --path /charges ",
	)
	blocks := regexp.MustCompile("(?s)```sh\n(.*?)```\n(?:\n```text\n(.*?)```\n)?").FindAllStringSubmatch(read(t, guide), -1)
	var script strings.Builder
	for i, b := range blocks {
		fmt.Fprintf(&script, "{\n%s} >%s/printed-%d 2>>%[2]s/stderr\n", elsewhere.Replace(b[1]), dir, i)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()
	shell := exec.CommandContext(ctx, "bash", "-c", script.String())
	shell.Dir, shell.SysProcAttr = "../..", &syscall.SysProcAttr{Setpgid: true}
	shell.Env = append(os.Environ(), "ONCED_ADDR="+node, "PORT="+shopPort, "PROCESSOR_ADDR="+provider)
	if err := shell.Start(); err != nil {
		t.Fatal(err)
	}
	err := shell.Wait()
	if syscall.Kill(-shell.Process.Pid, syscall.SIGKILL) == nil {
		t.Error("the commands leave a process behind")
	}
	if err != nil {
		t.Fatalf("%v\n%s", err, read(t, dir+"/stderr"))
	}

	for i, b := range blocks {
		printed := read(t, fmt.Sprint(dir, "/printed-", i))
		if b[1] == "bin/onced status\n" { // the guide only describes this output
			if !strings.Contains(printed, "shop") || strings.Contains(strings.ToLower(printed), "warning") {
				t.Errorf("the status should list the gateway, and have no warning:\n%s", printed)
			}
		} else if strings.Contains(b[1], "settle check") { // and this one, whose last lines come only if the check has passed
			if !strings.Contains(printed, "ok: for a request that did its work and then failed") || !strings.Contains(printed, "left to you: a crash") {
				t.Errorf("the service check should pass:\n%s%s", printed, read(t, dir+"/stderr"))
			}
		} else if printed != b[2] {
			t.Errorf("%sprints:\n%sand should print:\n%s", b[1], printed, b[2])
		}
	}
	if written := read(t, dir+"/complete.yaml"); written != elsewhere.Replace(shown(t, guide, "yaml")[0]) {
		t.Errorf("the steps write another file than the guide shows:\n%s", written)
	}
	if err := execute(dir+"/onced", "config", "check", dir+"/complete.yaml"); err != nil {
		t.Error(err)
	}
	// The guide counts the gateway's warnings itself. Of the node's, it explains duplicates and the crash.
	explained := regexp.MustCompile(` (earlier_key|ran_on)=`)
	for line := range strings.Lines(read(t, dir+"/node.log")) {
		if strings.Contains(line, "level=WARN") && !explained.MatchString(line) {
			t.Errorf("the node logs a warning that the guide does not explain: %s", line)
		}
	}
	if t.Failed() {
		t.Log(read(t, dir+"/stderr"), read(t, dir+"/gateway.log"), read(t, dir+"/shop.log"))
	}
}

// holdSlowCharge returns the address of a proxy for the payment provider. It holds back the response to
// the first charge with tok_slow until the shop disconnects. GET /arrived returns once that card is charged.
func holdSlowCharge(t *testing.T, provider string) string {
	var held atomic.Bool
	arrived := make(chan struct{})
	mux, proxy := http.NewServeMux(), httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: provider})
	mux.HandleFunc("GET /arrived", func(_ http.ResponseWriter, r *http.Request) {
		select {
		case <-arrived:
		case <-r.Context().Done():
		}
	})
	mux.HandleFunc("POST /charges", func(w http.ResponseWriter, r *http.Request) {
		if err := process.AwaitListening(provider); err != nil { // nobody pastes faster than the provider starts
			t.Error(err)
		}
		body, _ := io.ReadAll(r.Body) // the provider refuses half a body
		r.Body = io.NopCloser(bytes.NewReader(body))
		if !bytes.Contains(body, []byte("tok_slow")) || held.Swap(true) {
			proxy.ServeHTTP(w, r)
			return
		}
		proxy.ServeHTTP(httptest.NewRecorder(), r)
		close(arrived)
		<-r.Context().Done()
	})
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

func TestTheGuideShowsTheCodeOfTheShop(t *testing.T) {
	for line := range strings.Lines(shown(t, guide, "go")[0]) {
		if !strings.Contains(read(t, "main.go"), "\t"+line) {
			t.Errorf("main.go does not have %s", line)
		}
	}
}
