//go:build linux

package system

import (
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/process"
)

// behindNginx is three nodes on their own hosts, and a client that reaches them through nginx.
type behindNginx struct {
	*networked
	front plainClient
}

func startBehindNginx(t *testing.T) *behindNginx {
	t.Helper()
	installed(t, "nginx", "nginx-light") // check this before starting the nodes
	b := &behindNginx{networked: startNetworked(t, retryRoute)}
	b.front = plainClient{b.net.Clients.At(8000), b.net.DialContext}
	file := nodesConf(t, b.front.addr, []string{b.nodes[0].HTTP, b.nodes[1].HTTP, b.nodes[2].HTTP},
		"proxy_read_timeout 45s", "proxy_read_timeout 6s") // claims wait only 1 s here
	startServerBy(t, b.net.Clients.Start, b.net.DialContext, nginxWith(t, file), &process.Log{}, b.front.addr)
	return b
}

// useKey takes a resource and a claim through their lives.
func (b *behindNginx) useKey(key string) {
	t, c := b.t, b.front
	var got struct {
		ID    string
		Fence uint64
	}
	first := c.expect(t, 201, "POST /create", createOf(key, 20<<10)) // so large that nginx keeps it in a file
	if again := c.expect(t, 201, "POST /create", createOf(key, 20<<10)); again != first {
		t.Errorf("%s: first %.100s, then %.100s", key, first, again)
	}
	grant := c.expect(t, 201, "POST /v1/keys/job-"+key+"/claim", `{"attempt_id":"a","lease":"1h"}`)
	if json.Unmarshal([]byte(first), &got) != nil || json.Unmarshal([]byte(grant), &got) != nil {
		t.Errorf("%s: no JSON in %.100s or %.100s", key, first, grant)
	}
	c.expect(t, 200, "POST /v1/keys/job-"+key+"/complete", fmt.Sprintf(`{"fence":%d,"response":{"status":200}}`, got.Fence))
	c.expect(t, 200, "GET /resources/"+got.ID, "")
	c.expect(t, 204, "DELETE /resources/"+got.ID, "")
}

// underLoad runs fault while three clients use new keys, and three wait for a key that stays claimed.
// fault gets a function that waits for more calls.
func (b *behindNginx) underLoad(fault func(awaitMore func())) {
	var clients sync.WaitGroup
	var keys atomic.Int64
	var stop atomic.Bool
	defer clients.Wait()
	defer stop.Store(true)
	b.front.expect(b.t, 201, "POST /v1/keys/held/claim", `{"attempt_id":"a","lease":"1h"}`)
	for range 3 {
		clients.Go(func() {
			for !stop.Load() && !b.t.Failed() {
				b.front.expect(b.t, 409, "POST /v1/keys/held/claim", "{}", "Prefer", "wait=1")
			}
		})
		clients.Go(func() {
			for !stop.Load() && !b.t.Failed() {
				b.useKey(fmt.Sprint(keys.Add(1)))
			}
		})
	}
	awaitMore := func() {
		want := keys.Load() + 12
		eventually.True(b.t, "more responses", func() bool { return keys.Load() >= want || b.t.Failed() })
	}
	awaitMore()
	fault(awaitMore)
	awaitMore()
}

func TestNoCallFailsBehindNginxWhenTheLeaderIsLost(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]func(b *behindNginx, leader int){
		"killed":      func(b *behindNginx, i int) { b.kill(i) },
		"paused":      func(b *behindNginx, i int) { b.signal(i, syscall.SIGSTOP) },
		"partitioned": func(b *behindNginx, i int) { b.cutOff(i) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := startBehindNginx(t)
			b.underLoad(func(func()) { lose(b, b.leader()) })
		})
	}
}

func TestNoCallFailsBehindNginxInARollingRestart(t *testing.T) {
	t.Parallel()
	b := startBehindNginx(t)
	b.underLoad(func(awaitMore func()) {
		for i := range b.nodes {
			b.terminate(i)
			awaitMore()
			b.start(i)
			b.awaitReady()
		}
	})
}

func TestNginxServesReplaysWithoutAQuorum(t *testing.T) {
	t.Parallel()
	b := startBehindNginx(t)
	first := b.front.expect(t, 201, "POST /create", createOf("old", 1))
	b.agree()
	b.kill(1)
	b.kill(2)
	begun := time.Now()
	refusal := b.front.expect(t, 503, "POST /create", createOf("new", 1)) // now nginx counts all nodes as failed
	if took := time.Since(begun); took < 7*time.Second || !strings.Contains(refusal, "quorum") {
		t.Errorf("after %v, a new key got %s; want time for a slow election, and then the node's own error", took, refusal)
	}
	for range 6 {
		if again := b.front.expect(t, 201, "POST /create", createOf("old", 1)); again != first {
			t.Errorf("first %s, then %s", first, again)
		}
	}
}
