package clients

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/process"
)

// createsPerDeadline is enough for a client that does not avoid a bad node to send it 20.
const createsPerDeadline = 60

// creator returns a function that creates a resource through one client of a library.
type creator func(t *testing.T, nodes []string, deadline time.Duration) func(data int) error

func goCreator(t *testing.T, nodes []string, deadline time.Duration) func(int) error {
	c, err := client.New(client.Config{Nodes: nodes})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.CloseIdleConnections)
	return func(data int) error {
		ctx, cancel := context.WithTimeout(t.Context(), deadline)
		defer cancel()
		_, err := c.CreateResource(ctx, data, client.CreateOptions{})
		return err
	}
}

func (l language) creator(t *testing.T, nodes []string, deadline time.Duration) func(int) error {
	w := l.start(t, &cluster{}, map[string]any{"nodes": nodes, "timeout": deadline.String()})
	return func(data int) error {
		e := w.ask("createResource", nil, data).next()
		if e.Event == "returned" {
			return nil
		}
		if e.Name != "Unavailable" {
			t.Fatalf("create %d: %s: %s", data, e, e.Message)
		}
		return errors.New(e.Message)
	}
}

// arrivals says which creates have reached a node. The data of a create is its index.
type arrivals [createsPerDeadline]atomic.Bool

// at returns the address of a proxy for a node, which notes the arrivals.
func (a *arrivals) at(t *testing.T, node string) string {
	proxy := (&cluster{nodes: []string{node}}).proxy()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // a broken body is not JSON
		var create struct{ Data int }
		if json.Unmarshal(body, &create) == nil {
			a[create.Data].Store(true)
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		proxy.ServeHTTP(w, r)
	}))
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

// testShortDeadlines gives each library two working nodes and a bad one. The bad nodes are those of a second
// cluster: once its leader is killed and a follower hangs, the other follower is partitioned, without a firewall.
func testShortDeadlines(t *testing.T, c *cluster, languages []language) {
	nodes := process.StartCluster(t, 3)
	killed := leaderOf(t, nodes)
	followers := slices.DeleteFunc(slices.Clone(nodes), func(n *process.Node) bool { return n == killed })
	if err := followers[0].Cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	killed.Kill()
	libraries := map[string]creator{"Go": goCreator}
	for _, l := range languages {
		libraries[l.name] = l.creator
	}
	for name, library := range libraries {
		for fault, bad := range map[string]*process.Node{"killed": killed, "hung": followers[0], "partitioned": followers[1]} {
			for _, deadline := range []time.Duration{150 * time.Millisecond, 500 * time.Millisecond, 2 * time.Second} {
				t.Run(fmt.Sprint(name, ", ", fault, ", ", deadline), func(t *testing.T) {
					t.Parallel()
					testBadNodeIsAvoided(t, c, bad, library, deadline)
				})
			}
		}
	}
}

// testBadNodeIsAvoided counts the strays: calls that reach the bad node, or no node. It does not count
// failures, since on a busy machine a working node can miss a deadline too.
func testBadNodeIsAvoided(t *testing.T, c *cluster, bad *process.Node, library creator, deadline time.Duration) {
	var atWorking, atBad arrivals
	badAddr := bad.HTTP
	if bad.Up() { // a killed node gets no proxy, so that its port refuses connections
		badAddr = atBad.at(t, bad.HTTP)
	}
	create := library(t, []string{atWorking.at(t, c.nodes[0]), atWorking.at(t, c.nodes[1]), badAddr}, deadline)
	var errs [createsPerDeadline]error
	began := time.Now()
	for i := range errs {
		sent := time.Now()
		if errs[i] = create(i); errs[i] != nil && time.Since(sent) < deadline/2 {
			t.Errorf("create %d gave up early: %v", i, errs[i])
		}
	}
	strays, lateAtWorking := 0, 0
	for i, err := range errs {
		if atBad[i].Load() || !atWorking[i].Load() {
			strays++
		} else if err != nil {
			lateAtWorking++
		}
	}
	// One call notices the fault, and one tests the node after each back-off. A client may also turn to the bad
	// node when the others are late, or stall until a call has no time left.
	const stalls = 4
	shortestBackOff := min(10*deadline, 5*time.Second)
	allowed := 1 + int(time.Since(began)/shortestBackOff) + lateAtWorking + stalls
	t.Logf("%d strays, and %d calls that were late at a working node", strays, lateAtWorking)
	if strays > allowed {
		t.Errorf("want at most %d strays; the errors are:\n%v", allowed, errors.Join(errs[:]...))
	}
}
