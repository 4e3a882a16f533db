package system

import (
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/needs"
	"github.com/onced/onced/internal/tests/process"
)

// memoryGroup creates a cgroup with a memory limit, and returns the file to add processes by.
func memoryGroup(t *testing.T, limit int64) (processes string) {
	t.Helper()
	needs.Root(t, "make a cgroup")
	for root, file := range map[string]string{"/sys/fs/cgroup": "memory.max", "/sys/fs/cgroup/memory": "memory.limit_in_bytes"} {
		dir, err := os.MkdirTemp(root, "onced-test-")
		if err != nil {
			continue
		}
		t.Cleanup(func() { _ = os.Remove(dir) })
		// This file is missing if the directory is no cgroup.
		f, err := os.OpenFile(filepath.Join(dir, file), os.O_WRONLY, 0)
		if err != nil {
			continue
		}
		_, err = f.WriteString(strconv.FormatInt(limit, 10))
		f.Close()
		if err == nil {
			return filepath.Join(dir, "cgroup.procs")
		}
	}
	t.Skip("this test needs a cgroup with a memory limit, and this machine lets root make none") // even CI may run in a container
	return ""
}

func TestANodeHeedsTheMemoryLimitOfItsCgroup(t *testing.T) {
	t.Parallel()
	const limit = 256 << 20
	processes := memoryGroup(t, limit)
	c := newProcesses(t, 1)
	bin := built(t, c.binary)
	p := c.nodes[0]
	c.launch(p, exec.Command("sh", "-c", `echo $$ > "$0" && exec "$@"`, processes,
		bin, "serve", "--data-dir", p.Dir, "--http-addr", p.HTTP, "--raft-addr", p.Raft))
	c.awaitReady()
	if got, want := c.metrics(0)["go_gc_gomemlimit_bytes"], float64(limit*9/10-limit/8); got != want { // a tenth is spare, an eighth for caches
		t.Errorf("its heap may have %v bytes, want %v", got, want)
	}
}

// The responses of each burst are more than the node's memory.
func TestRetriesOfALargeResponseKillNoNode(t *testing.T) {
	if testing.Short() {
		t.Skip("it moves 2 GB")
	}
	const limit, retries = 512 << 20, 1200
	large := make([]byte, 500_000)
	rand.Read(large)
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(large) }))
	defer upstream.Close()
	processes := memoryGroup(t, limit)
	c := newProcesses(t, 1)
	bin, p, own, beside := built(t, c.binary), c.nodes[0], freeAddr(t), freeAddr(t)
	c.launch(p, exec.Command("sh", "-c", `echo $$ > "$0" && exec "$@"`, processes,
		bin, "serve", "--data-dir", p.Dir, "--http-addr", p.HTTP, "--raft-addr", p.Raft, "--gateway-addr", own, "--upstream", upstream.URL, withGuests))
	c.awaitReady()
	var sidecar process.Process
	sidecar.EndWith(t, "the sidecar")
	if err := sidecar.Start(exec.Command(bin, "gateway", "--nodes", p.HTTP, "--listen", beside, "--upstream", upstream.URL, "--service", "files", withGuests)); err != nil {
		t.Fatal(err)
	}
	many := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: patience}
	post := func(url, body string) (status int, size int64) {
		r, _ := http.NewRequest(http.MethodPost, "http://"+url, strings.NewReader(body))
		r.Header = http.Header{"Idempotency-Key": {randomKey}, "Content-Type": {"application/json"}}
		res, err := many.Do(r)
		if err != nil {
			return 0, 0
		}
		defer res.Body.Close()
		size, _ = io.Copy(io.Discard, res.Body)
		return res.StatusCode, size
	}
	post(p.HTTP+"/v1/keys/api/claim", "{}")
	post(p.HTTP+"/v1/keys/api/complete", fmt.Sprintf(`{"fence":1,"response":{"status":200,"body_base64":%q}}`, base64.StdEncoding.EncodeToString(large)))
	for _, url := range []string{beside + "/labels", own + "/labels", p.HTTP + "/v1/keys/api/claim"} {
		replayed := func() bool {
			status, size := post(url, "{}")
			return status == http.StatusOK && size >= int64(len(large))
		}
		eventually.True(t, "the response at "+url, replayed)
		var burst sync.WaitGroup
		var served atomic.Int64 // on a slow machine, some get 503
		for range retries {
			burst.Go(func() {
				if replayed() {
					served.Add(1)
				}
			})
		}
		burst.Wait()
		if !p.Up() || served.Load() == 0 {
			t.Fatalf("%s: %d retries got the response, and the node runs: %v", url, served.Load(), p.Up())
		}
	}
}
