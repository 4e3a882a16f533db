// This file has the cluster and the callers of recovery_test.go.

package clients

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/internal/tests/process"
)

// caller makes one call with a key. It returns nil if it got the result of the work.
type caller func(key string) error

// prepareLibraries returns Go's Do and middleware, and the named languages. It packs nothing, as packing
// writes into the checkout: so several tests can run at once.
func prepareLibraries(t *testing.T, named []string) []language {
	dir := t.TempDir()
	libraries := []language{surface("do", dir), surface("middleware", dir)}
	steps := []func() error{func() error { return buildSurfaces(dir) }}
	if slices.Contains(named, "node") {
		libraries = append(libraries, language{name: "node", dir: dir, command: []string{"node", "worker.mjs"}})
		steps = append(steps, func() error { return compileNode(".", dir) })
	}
	if slices.Contains(named, "python") {
		libraries = append(libraries, language{name: "python", env: []string{"PYTHONPATH=python"}, command: []string{"python3", "-B", "testdata/worker.py"}})
	}
	together(t, steps...)
	return libraries
}

// site is three nodes, each with a built-in gateway, and the service behind all gateways.
type site struct {
	t                          *testing.T
	onced, peers, service      string
	leader, follower, survivor *process.Node
	gateways                   map[*process.Node]string
	toLeader                   *relay // callers reach the leader through it
}

// startSite returns when all nodes are ready. The service calls ran with the key of each request.
func startSite(t *testing.T, ran func(key string)) *site {
	onced, err := process.Onced()
	if err != nil {
		t.Fatal(err)
	}
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			ran(r.Header.Get("Idempotency-Key"))
			w.WriteHeader(http.StatusCreated)
		}
	}))
	t.Cleanup(service.Close)
	addrs, nodes := loopback.FreeFor(t, 4), process.NewCluster(t, 3)
	s := &site{t: t, onced: onced, peers: nodes.Peers(), service: service.URL, gateways: map[*process.Node]string{}}
	for i, n := range nodes {
		s.gateways[n] = addrs[i]
	}
	s.serve(nodes...)
	s.leader = leaderOf(t, nodes)
	i := slices.Index(nodes, s.leader)
	s.follower, s.survivor = nodes[(i+1)%3], nodes[(i+2)%3]
	s.toLeader = startRelay(t, addrs[3], s.leader.HTTP)
	return s
}

// serve starts nodes, and waits until they are ready. With the profile wan, a busy machine deposes no leader.
func (s *site) serve(nodes ...*process.Node) {
	for _, n := range nodes {
		s.must(n.Serve(s.onced, "--peers", s.peers, "--raft-profile", "wan",
			"--gateway-addr", s.gateways[n], "--upstream", s.service, "--gateway-namespace", "shared"))
	}
	for _, n := range nodes {
		s.must(n.AwaitReady())
	}
}

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// startCallers returns every kind of caller by its name. Those that know all nodes list the leader first.
func (s *site) startCallers(libraries []language, ran func(key string)) map[string]caller {
	c := &cluster{nodes: []string{s.toLeader.Addr().String(), s.follower.HTTP, s.survivor.HTTP}}
	sidecar, addrs := new(process.Process), loopback.FreeFor(s.t, 2)
	sidecar.EndWith(s.t, "the sidecar")
	s.must(sidecar.Start(exec.Command(s.onced, "gateway", "--nodes", strings.Join(c.nodes, ","),
		"--listen", addrs[0], "--metrics-addr", addrs[1], "--upstream", s.service, "--service", "@none", "--namespace", "shared")))
	s.must(process.AwaitListening(addrs[0]))
	callers := map[string]caller{
		"create":   poster("/create", c.nodes...),
		"sidecar":  poster("/charges", addrs[0]),
		"built-in": poster("/charges", s.gateways[s.survivor]),
	}
	for _, l := range libraries {
		w := l.start(s.t, c, map[string]any{"nodes": c.nodes, "timeout": callTimeout.String()})
		callers[l.name] = func(key string) error {
			call := w.once(key, options{"lease": callLease.String(), "wait": "1s"}, value)
			e := call.next()
			for ; e.Event == "began" || e.Event == "lost"; e = call.next() {
				if e.Event == "began" {
					ran(key)
				}
			}
			if e.Event != "returned" {
				return fmt.Errorf("%v: %s", e, e.Message)
			}
			return nil
		}
	}
	return callers
}

// poster returns a caller without a library. It posts to the first of addrs that responds.
func poster(path string, addrs ...string) caller {
	web := &http.Client{Timeout: callLease, Transport: &http.Transport{DisableKeepAlives: true}}
	return func(key string) (last error) {
		for _, addr := range addrs {
			r, err := http.NewRequest(http.MethodPost, "http://"+addr+path, strings.NewReader(encode(map[string]any{"data": map[string]string{"key": key}})))
			if err != nil {
				return err
			}
			r.Header = http.Header{"Idempotency-Key": {key}, "Content-Type": {"application/json"}}
			res, err := web.Do(r)
			if err != nil {
				last = err
				continue
			}
			body, err := io.ReadAll(res.Body)
			res.Body.Close()
			if res.StatusCode != http.StatusCreated {
				return fmt.Errorf("%s: %s", res.Status, body)
			}
			return err
		}
		return last
	}
}

// countResources calls ran with the key in each resource: storing it is the work of POST /create.
func (s *site) countResources(ran func(key string)) {
	c, err := client.New(client.Config{Nodes: []string{s.survivor.HTTP}})
	s.must(err)
	defer c.CloseIdleConnections()
	for r, err := range c.Resources(s.t.Context()) {
		s.must(err)
		var data struct{ Key string }
		s.must(json.Unmarshal(r.Data, &data))
		ran(data.Key)
	}
}

// relay passes TCP connections on to a node.
type relay struct {
	net.Listener
	dropping atomic.Bool // what the node sends is lost
}

func startRelay(t *testing.T, addr, node string) *relay {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	r := &relay{Listener: l}
	go func() {
		for from, err := l.Accept(); err == nil; from, err = l.Accept() {
			go r.pass(from, node)
		}
	}()
	return r
}

// pass returns when either side has closed its connection.
func (r *relay) pass(from net.Conn, node string) {
	defer from.Close()
	to, err := net.Dial("tcp", node)
	if err != nil {
		return
	}
	go func() {
		defer to.Close()
		_, _ = io.Copy(to, from)
	}()
	buf := make([]byte, 4<<10)
	for n, err := to.Read(buf); err == nil; n, err = to.Read(buf) {
		if !r.dropping.Load() {
			_, _ = from.Write(buf[:n])
		}
	}
}
