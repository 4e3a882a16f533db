//go:build linux

package measure

import (
	"bufio"
	"context"
	_ "embed"
	"errors"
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
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/tools/chaos/fault"
	"github.com/onced/onced/tools/internal/child"
)

// User is one way to use a cluster, such as through HAProxy or with the client for Python. All
// users are measured alike, while nodes fail. Call sends one request, under the new key that it is given.
type User struct {
	Name string
	Call Client
}

// Users are the users of a run, and the processes that they need.
type Users struct {
	All []User

	cluster *fault.Cluster
	root    string // of the repository
	service string // URL of the upstream of all gateways
	dir     string // for logs and installed files
	running []*child.Run
	stopGo  func() error // shuts down the client for Go; nil without one
}

// starters has a function for each kind of user, which starts it.
var starters = map[string]func(*Users, context.Context) error{
	"gateway": (*Users).addGateways, "haproxy": (*Users).addHAProxy, "go": (*Users).addGo, "node": (*Users).addNode, "python": (*Users).addPython,
}

// programs has the programs that a kind of user needs.
var programs = map[string][]fault.Program{
	"haproxy": {{Name: "haproxy", Package: "haproxy"}},
	"node":    {{Name: "node"}, {Name: "npm"}}, // Debian's packages are too old
	"python":  {{Name: "python3", Package: "python3"}},
}

// Installed returns an error if a program is missing that users of these kinds need.
func Installed(chosen []string) error {
	var needed []fault.Program
	for _, kind := range chosen {
		needed = append(needed, programs[kind]...)
	}
	instead := "choose other clients with --only"
	if slices.Contains(chosen, "node") {
		instead += ". The client node needs Node.js 26 from https://nodejs.org"
	}
	return fault.Find(needed, instead)
}

// StartUsers starts users of the given kinds: gateway, haproxy, go, node and python.
// service is the upstream of all gateways.
func StartUsers(ctx context.Context, c *fault.Cluster, root, service string, chosen []string) (*Users, error) {
	dir, err := os.MkdirTemp("", "onced-users-")
	if err != nil {
		return nil, fmt.Errorf("make directory: %w", err)
	}
	u := &Users{cluster: c, root: root, service: service, dir: dir}
	for _, kind := range chosen {
		if err := starters[kind](u, ctx); err != nil {
			return nil, errors.Join(fmt.Errorf("start %s: %w", kind, err), u.Stop())
		}
	}
	return u, nil
}

// Stop ends all processes.
func (u *Users) Stop() (err error) {
	_ = child.Stop(syscall.SIGKILL, 0, u.running...) // one that ended early shows as failed calls
	if u.stopGo != nil {
		err = u.stopGo()
	}
	return errors.Join(err, os.RemoveAll(u.dir))
}

// Clients returns the calls of all users.
func (u *Users) Clients() (calls []Client) {
	for _, user := range u.All {
		calls = append(calls, user.Call)
	}
	return calls
}

// Serve starts a service that does nothing but answer, and returns its URL.
func Serve(ctx context.Context, c *fault.Cluster) (url string, stop func() error, err error) {
	listener, err := c.Listen(ctx)
	if err != nil {
		return "", nil, fmt.Errorf("start a service: %w", err)
	}
	s := &http.Server{ReadHeaderTimeout: callWithin, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // a client that breaks off gets no answer
		w.WriteHeader(http.StatusCreated)
	})}
	go func() { _ = s.Serve(listener) }() // until it is closed
	return "http://" + c.ByName(listener.Addr().String()), s.Close, nil
}

// apis returns the API addresses of all nodes, rotated so that the node with index start comes first.
// They may be DNS names that only processes on the cluster's hosts can look up.
func (u *Users) apis(start int) (addrs []string) {
	for _, n := range u.cluster.Nodes {
		addrs = append(addrs, u.cluster.ByName(n.HTTPAddr))
	}
	return slices.Concat(addrs[start:], addrs[:start])
}

// run starts a process and waits until it listens on addrs. Its log is in dir.
func (u *Users) run(ctx context.Context, cmd *exec.Cmd, addrs ...string) error {
	log := filepath.Join(u.dir, fmt.Sprintf("%d.log", len(u.running)))
	process, err := child.Start(filepath.Base(cmd.Path), log, cmd, u.cluster.StartClient)
	if err != nil {
		return err
	}
	u.running = append(u.running, process)
	ctx, cancel := context.WithTimeout(ctx, calmWithin)
	defer cancel()
	for _, addr := range addrs {
		for {
			conn, err := u.cluster.DialContext(ctx, "tcp", addr)
			if err == nil {
				conn.Close()
				break
			}
			if ctx.Err() != nil {
				return fmt.Errorf("%w\n%s", err, child.LogTail(log))
			}
			time.Sleep(pollEvery)
		}
	}
	return nil
}

// addGateways starts one gateway for each node. It lists that node first, so that it
// prefers it.
func (u *Users) addGateways(ctx context.Context) error {
	addrs, err := loopback.Free(len(u.cluster.Nodes))
	if err != nil {
		return err
	}
	for i, n := range u.cluster.Nodes {
		addr := addrs[i]
		cmd := exec.Command(n.Binary, "gateway", "--nodes", strings.Join(u.apis(i), ","), "--insecure", "--listen", addr, "--upstream", u.service, "--service", "shop")
		cmd.Env = child.EnvWithoutCluster()
		// A test build of onced holds ONCED_RESIDENT bytes of extra memory, like a node with many keys
		// (cmd/onced/resident.go). Only the nodes should do that, so a gateway gets a single byte.
		if os.Getenv("ONCED_RESIDENT") != "" {
			cmd.Env = append(cmd.Env, "ONCED_RESIDENT=1")
		}
		if err := u.run(ctx, cmd, addr); err != nil {
			return err
		}
		u.All = append(u.All, User{"onced gateway near " + n.ID, u.post("http://"+addr+"/charges", "")})
	}
	return nil
}

// addHAProxy starts HAProxy, and adds two users: one reaches the nodes' gateways through it, and
// one the nodes' APIs.
func (u *Users) addHAProxy(ctx context.Context) error {
	addrs, err := loopback.Free(2)
	if err != nil {
		return err
	}
	gateway, api := addrs[0], addrs[1]
	cmd := exec.Command("haproxy", "-db", "-f", filepath.Join(u.root, "deploy/haproxy/haproxy.cfg"))
	cmd.Env = append(child.EnvWithoutSettings(), "ONCED_GATEWAY_BIND="+gateway, "ONCED_API_BIND="+api)
	for i, n := range u.cluster.Nodes {
		_, gatewayPort, _ := net.SplitHostPort(n.GatewayAddr)
		host, apiPort, _ := net.SplitHostPort(n.HTTPAddr)
		cmd.Env = append(cmd.Env, fmt.Sprintf("ONCED_N%d_HOST=%s", i+1, host),
			fmt.Sprintf("ONCED_N%d_GATEWAY_PORT=%s", i+1, gatewayPort), fmt.Sprintf("ONCED_N%d_API_PORT=%s", i+1, apiPort))
	}
	u.All = append(u.All, User{"HAProxy, gateways", u.post("http://"+gateway+"/charges", "")}, User{"HAProxy, POST /create", u.post("http://"+api+"/create", `{"idempotencyKey":%q,"data":1}`)})
	return u.run(ctx, cmd, gateway, api)
}

// post returns a client that sends each request once. If body is empty, the key is sent as
// Idempotency-Key. Otherwise body is a format string, and the key is its argument.
func (u *Users) post(url, body string) Client {
	transport := &http.Transport{DialContext: u.cluster.DialContext, MaxIdleConnsPerHost: 64}
	return func(ctx context.Context, key string) error {
		text := `{"amount":1}`
		if body != "" {
			text = fmt.Sprintf(body, key)
		}
		r, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(text))
		if err != nil {
			return err
		}
		r.GetBody = nil // keeps net/http from sending it again
		r.Header.Set("Content-Type", "application/json")
		if body == "" {
			r.Header.Set("Idempotency-Key", key)
			r.Header.Set("Authorization", "Bearer customer")
		}
		res, err := transport.RoundTrip(r)
		if err != nil {
			return err
		}
		defer res.Body.Close()
		if _, err := io.Copy(io.Discard, res.Body); err != nil {
			return err
		}
		if res.StatusCode != http.StatusCreated {
			return Failure(fmt.Sprintf("status %d", res.StatusCode))
		}
		return nil
	}
}

// GoClient returns a client that does work under each key through package client. Call stop
// while the cluster still runs: it waits for the releases of calls that were broken off.
func GoClient(cluster *fault.Cluster) (_ Client, stop func() error, _ error) {
	cfg := client.Config{HTTPClient: &http.Client{Transport: &http.Transport{DialContext: cluster.DialContext, MaxIdleConnsPerHost: 64}}}
	for _, n := range cluster.Nodes {
		cfg.Nodes = append(cfg.Nodes, n.HTTPAddr)
	}
	c, err := client.New(cfg)
	if err != nil {
		return nil, nil, err
	}
	stop = func() error {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		return c.Shutdown(ctx)
	}
	return func(ctx context.Context, key string) error {
		err := c.Do(ctx, key, func(context.Context, client.Claim) error { return nil })
		if known, ok := errors.AsType[*client.Error](err); ok {
			return Failure(known.Code())
		}
		return err
	}, stop, nil
}

func (u *Users) addGo(context.Context) error {
	call, stop, err := GoClient(u.cluster)
	u.stopGo = stop
	u.All = append(u.All, User{"package client", call})
	return err
}

var (
	//go:embed worker.mjs
	nodeWorker []byte
	//go:embed worker.py
	pythonWorker []byte
)

// addNode builds and adds the client for Node.js.
func (u *Users) addNode(ctx context.Context) error {
	source := filepath.Join(u.root, "clients/node")
	for _, args := range [][]string{{"ci"}, {"run", "prepack"}} {
		cmd := exec.CommandContext(ctx, "npm", args...)
		cmd.Dir = source
		if output, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("npm %s: %w\n%s", strings.Join(args, " "), err, output)
		}
	}
	modules := filepath.Join(u.dir, "node_modules")
	if err := errors.Join(os.Mkdir(modules, 0o700), os.Symlink(source, filepath.Join(modules, "onced"))); err != nil {
		return err
	}
	return u.addWorker(ctx, "Node.js client", "node", "worker.mjs", nodeWorker)
}

func (u *Users) addPython(ctx context.Context) error {
	return u.addWorker(ctx, "Python client", "python3", "worker.py", pythonWorker)
}

// addWorker adds a client in another language. Its process reads one key a line, does work under
// it, and prints "KEY done" or "KEY ERROR".
func (u *Users) addWorker(ctx context.Context, name, interpreter, file string, source []byte) error {
	file = filepath.Join(u.dir, file)
	if err := os.WriteFile(file, source, 0o600); err != nil {
		return err
	}
	cmd := exec.Command(interpreter, append([]string{file}, u.apis(0)...)...)
	cmd.Env = append(child.EnvWithoutSettings(), "PYTHONPATH="+filepath.Join(u.root, "clients/python"), "PYTHONDONTWRITEBYTECODE=1")
	in, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := u.run(ctx, cmd); err != nil {
		return err
	}
	w := &worker{in: in, outcomes: map[string]chan string{}}
	go w.read(out)
	u.All = append(u.All, User{name, w.call})
	return nil
}

// worker is the process of a client in another language.
type worker struct {
	mu       sync.Mutex             // guards in and outcomes
	in       io.Writer              // its standard input
	outcomes map[string]chan string // for each key in flight; read sends its one outcome
}

func (w *worker) call(ctx context.Context, key string) error {
	ended := make(chan string, 1)
	w.mu.Lock()
	w.outcomes[key] = ended
	_, err := fmt.Fprintln(w.in, key)
	w.mu.Unlock()
	if err != nil {
		return err
	}
	select {
	case outcome := <-ended:
		if outcome != "done" {
			return Failure(outcome)
		}
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (w *worker) read(out io.Reader) {
	for lines := bufio.NewScanner(out); lines.Scan(); {
		key, outcome, _ := strings.Cut(lines.Text(), " ")
		w.mu.Lock()
		w.outcomes[key] <- outcome
		delete(w.outcomes, key)
		w.mu.Unlock()
	}
}
