package system

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/internal/tests/process"
)

const patience = eventually.Timeout

// binary is the program as users run it. smallGenerations is a build whose generations end after a
// few keys.
var binary, smallGenerations = process.Onced, process.Program("onced-smallgenerations", "build", ".", "-tags", "smallgenerations", "./cmd/onced")

// processes is a cluster of real onced processes on loopback.
type processes struct {
	t      *testing.T
	nodes  process.Cluster
	binary func() (string, error)
	extra  []string     // flags of every node
	client *http.Client // client for the nodes
	scheme string       // addresses of their APIs
	dial   dialer       // clients for nodes with their own hosts; nil for those on this one
}

type dialer func(ctx context.Context, network, address string) (net.Conn, error)

// newProcesses prepares n nodes, and starts none.
func newProcesses(t *testing.T, n int, extra ...string) *processes {
	t.Helper()
	return &processes{t: t, nodes: process.NewCluster(t, n), binary: binary, extra: extra, client: client, scheme: "http"}
}

// startProcesses starts n nodes and waits until all are ready.
func startProcesses(t *testing.T, n int, extra ...string) *processes {
	t.Helper()
	c := newProcesses(t, n, extra...)
	for i := range n {
		c.start(i)
	}
	c.awaitReady()
	return c
}

func freeAddr(t *testing.T) string {
	t.Helper()
	return loopback.FreeFor(t, 1)[0]
}

func (c *processes) start(i int) {
	c.t.Helper()
	c.run(c.nodes[i], append([]string{"--peers", c.nodes.Peers()}, c.extra...)...)
}

func (c *processes) run(p *process.Node, flags ...string) {
	c.t.Helper()
	if err := p.Serve(built(c.t, c.binary), flags...); err != nil {
		c.t.Fatal(err)
	}
}

// launch starts a node by its command.
func (c *processes) launch(p *process.Node, command *exec.Cmd) {
	c.t.Helper()
	if err := p.Start(command); err != nil {
		c.t.Fatal(err)
	}
}

// built returns the path of a program.
func built(t *testing.T, program func() (string, error)) string {
	t.Helper()
	path, err := program()
	if err != nil {
		t.Fatal(err)
	}
	return path
}

func (c *processes) signal(i int, s syscall.Signal) {
	c.t.Helper()
	if err := c.nodes[i].Cmd.Process.Signal(s); err != nil {
		c.t.Fatalf("signal %s: %v", c.nodes[i].ID, err)
	}
	if s == syscall.SIGSTOP {
		eventually.True(c.t, c.nodes[i].ID+" to stand still", func() bool { return standsStill(c.nodes[i].Cmd.Process.Pid) })
	}
}

// standsStill reports whether all threads of a process are stopped. That takes a moment after the
// signal. Without /proc it always returns true.
func standsStill(pid int) bool {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
	for _, thread := range threads {
		stat, err := os.ReadFile(thread)
		if _, rest, found := bytes.Cut(stat, []byte(") ")); err == nil && !(found && rest[0] == 'T') {
			return false
		}
	}
	return true
}

// kill ends a process at once, as a crash does.
func (c *processes) kill(i int) {
	c.t.Helper()
	c.signal(i, syscall.SIGKILL)
	c.awaitExit(i)
}

// terminate stops a process as an operator does, and returns its exit status.
func (c *processes) terminate(i int) int {
	c.t.Helper()
	c.signal(i, syscall.SIGTERM)
	return c.awaitExit(i)
}

// awaitExit waits until a process has ended, and returns its exit status.
func (c *processes) awaitExit(i int) int {
	c.t.Helper()
	status, err := c.nodes[i].Wait()
	if err != nil {
		c.t.Fatalf("%s: %v", c.nodes[i].ID, err)
	}
	return status
}

func (c *processes) ready(i int) bool {
	status, _, err := c.get(i, "/readyz")
	return err == nil && status == http.StatusOK
}

func (c *processes) awaitReady() {
	c.t.Helper()
	for i, p := range c.nodes {
		if p.Up() {
			eventually.True(c.t, p.ID+" to be ready", func() bool { return c.ready(i) })
		}
	}
}

// client has a timeout only to keep a test from hanging: the server's own deadlines are shorter.
var client = &http.Client{Timeout: 40 * time.Second, Transport: &http.Transport{MaxIdleConnsPerHost: 64}}

func (c *processes) get(i int, path string) (int, []byte, error) {
	resp, err := c.client.Get(c.scheme + "://" + c.nodes[i].HTTP + path)
	if err != nil {
		return 0, nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return resp.StatusCode, body, err
}

// response is what a client got.
type response struct {
	status   int
	body     string
	replayed bool
}

// create sends POST /create to node i.
func (c *processes) create(i int, key, data string) (response, error) {
	body := fmt.Sprintf(`{"idempotencyKey":%q,"data":%s}`, key, data)
	resp, err := c.client.Post(c.scheme+"://"+c.nodes[i].HTTP+"/create", "application/json", strings.NewReader(body))
	if err != nil {
		return response{}, err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	return response{resp.StatusCode, string(b), resp.Header.Get("Idempotent-Replayed") == "true"}, err
}

// mustCreate does the same, and checks that the response is 201.
func (c *processes) mustCreate(i int, key, data string) response {
	c.t.Helper()
	a, err := c.create(i, key, data)
	if err != nil || a.status != http.StatusCreated {
		c.t.Fatalf("create %s on %s: %v %+v\n%s", key, c.nodes[i].ID, err, a, &c.nodes[i].Log)
	}
	return a
}

type clusterStatus struct {
	Leader string `json:"leader"`
	Nodes  []struct {
		ID           string `json:"id"`
		AppliedIndex uint64 `json:"applied_index"`
	} `json:"nodes"`
}

// leader returns the index of the leader, among the nodes that are up.
func (c *processes) leader() int {
	c.t.Helper()
	at := -1
	eventually.True(c.t, "a leader", func() bool {
		for i, p := range c.nodes {
			if !p.Up() {
				continue
			}
			status, body, err := c.get(i, "/v1/cluster")
			var s clusterStatus
			if err != nil || status != http.StatusOK || json.Unmarshal(body, &s) != nil {
				continue
			}
			for j, q := range c.nodes {
				if q.ID == s.Leader && q.Up() {
					at = j
					return true
				}
			}
		}
		return false
	})
	return at
}

// others returns the indexes of all nodes except i.
func (c *processes) others(i int) (rest []int) {
	for j := range c.nodes {
		if j != i {
			rest = append(rest, j)
		}
	}
	return rest
}

// agree waits until all nodes that are up have the same state.
func (c *processes) agree() {
	c.t.Helper()
	eventually.True(c.t, "replicas with equal state", func() bool {
		hashes := map[string]bool{}
		for i, p := range c.nodes {
			if !p.Up() {
				continue
			}
			var s struct {
				Hash string `json:"state_hash"`
			}
			status, body, err := c.get(i, "/v1/cluster/state")
			if err != nil || status != http.StatusOK || json.Unmarshal(body, &s) != nil {
				return false
			}
			hashes[s.Hash] = true
		}
		return len(hashes) == 1
	})
}

// load creates new keys through these nodes until it is stopped, and keeps every response. Each
// worker uses one node, and retries nothing: it sees what such a client would see.
type load struct {
	c    *processes
	stop chan struct{}
	wg   sync.WaitGroup

	mu       sync.Mutex
	acked    map[string]response
	failures []string
	longest  time.Duration // the longest time without a response
}

func (c *processes) load(workers int, nodes ...int) *load {
	l := &load{c: c, stop: make(chan struct{}), acked: map[string]response{}}
	for w := range workers {
		node := nodes[w%len(nodes)]
		l.wg.Go(func() {
			l.work(w, node)
		})
	}
	return l
}

// loadData has a value for a cluster with --unique email.
func loadData(key string) string { return `{"email":"` + key + `"}` }

func (l *load) work(w, node int) {
	for n := 0; ; n++ {
		select {
		case <-l.stop:
			return
		default:
		}
		key := fmt.Sprintf("load-%p-%d-%d", l, w, n)
		begun := time.Now()
		a, err := l.c.create(node, key, loadData(key))
		took := time.Since(begun)
		l.mu.Lock()
		l.longest = max(l.longest, took)
		if err == nil && a.status == http.StatusCreated {
			l.acked[key] = a
		} else {
			l.failures = append(l.failures, fmt.Sprintf("%s on %s: %v %+v", key, l.c.nodes[node].ID, err, a))
		}
		l.mu.Unlock()
	}
}

// count returns how many requests were acknowledged so far.
func (l *load) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.acked)
}

// awaitMore waits until n more requests were acknowledged.
func (l *load) awaitMore(n int) {
	l.c.t.Helper()
	want := l.count() + n
	eventually.True(l.c.t, fmt.Sprintf("%d more responses", n), func() bool { return l.count() >= want })
}

func (l *load) end() {
	close(l.stop)
	l.wg.Wait()
}

// noFailures checks that clients got only 201.
func (l *load) noFailures() {
	l.c.t.Helper()
	l.c.t.Logf("%d requests acknowledged, the slowest took %v", len(l.acked), l.longest.Round(time.Millisecond))
	for i, f := range l.failures {
		if i == 5 {
			break
		}
		l.c.t.Error(f)
	}
	if len(l.failures) > 0 {
		l.c.t.Errorf("%d of %d requests failed", len(l.failures), len(l.failures)+len(l.acked))
	}
}

// allStand retries every acknowledged request, at each node in turn, and checks that the response is
// replayed byte for byte.
func (l *load) allStand() {
	l.c.t.Helper()
	var up []int
	for i, p := range l.c.nodes {
		if p.Up() {
			up = append(up, i)
		}
	}
	i, wrong := 0, 0
	for key, want := range l.acked {
		node := up[i%len(up)]
		i++
		got, err := l.c.create(node, key, loadData(key))
		if err != nil || got.body != want.body || got.status != want.status || !got.replayed {
			if wrong++; wrong <= 5 {
				l.c.t.Errorf("%s on %s: %v %+v, first response was %+v", key, l.c.nodes[node].ID, err, got, want)
			}
		}
	}
	if wrong > 0 {
		l.c.t.Errorf("%d of %d acknowledged responses do not stand", wrong, len(l.acked))
	}
}

// machine is a host on which a process can be started; see chaos/netns.
type machine interface{ Start(cmd *exec.Cmd) error }

// leaderOf returns the index of the leader according to node i, or -1.
func (c *processes) leaderOf(i int) int {
	c.t.Helper()
	var s clusterStatus
	if _, body, err := c.get(i, "/v1/cluster"); err != nil || json.Unmarshal(body, &s) != nil {
		return -1
	}
	return slices.IndexFunc(c.nodes, func(p *process.Node) bool { return p.ID == s.Leader })
}
