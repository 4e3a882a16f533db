//go:build linux

package measure

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/tools/chaos/fault"
	"github.com/onced/onced/tools/internal/child"
)

// Gateways are the sidecars through which clients call a cluster, one for each node.
type Gateways struct {
	Clients []Client // one for each gateway

	cluster *fault.Cluster
	service string // URL of the upstream of all gateways
	dir     string // for logs
	running []*child.Run
}

// StartGateways starts one gateway for each node. service is their upstream.
func StartGateways(ctx context.Context, c *fault.Cluster, service string) (*Gateways, error) {
	dir, err := os.MkdirTemp("", "onced-gateways-")
	if err != nil {
		return nil, fmt.Errorf("make directory: %w", err)
	}
	g := &Gateways{cluster: c, service: service, dir: dir}
	if err := g.start(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("start gateways: %w", err), g.Stop())
	}
	return g, nil
}

// Stop ends all processes.
func (g *Gateways) Stop() (err error) {
	_ = child.Stop(syscall.SIGKILL, 0, g.running...) // one that ended early shows as failed calls
	return os.RemoveAll(g.dir)
}

// Serve starts a service that does nothing but respond, and returns its URL.
func Serve(ctx context.Context, c *fault.Cluster) (url string, stop func() error, err error) {
	listener, err := c.Listen(ctx)
	if err != nil {
		return "", nil, fmt.Errorf("start a service: %w", err)
	}
	s := &http.Server{ReadHeaderTimeout: callWithin, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // a client that breaks off gets no response
		w.WriteHeader(http.StatusCreated)
	})}
	go func() { _ = s.Serve(listener) }() // until it is closed
	return "http://" + c.ByName(listener.Addr().String()), s.Close, nil
}

// apis returns the API addresses of all nodes, rotated so that the node with index start comes first.
// They may be DNS names that only processes on the cluster's hosts can look up.
func (g *Gateways) apis(start int) (addrs []string) {
	for _, n := range g.cluster.Nodes {
		addrs = append(addrs, g.cluster.ByName(n.HTTPAddr))
	}
	return slices.Concat(addrs[start:], addrs[:start])
}

// run starts a process and waits until it listens on addr. Its log is in dir.
func (g *Gateways) run(ctx context.Context, cmd *exec.Cmd, addr string) error {
	log := filepath.Join(g.dir, fmt.Sprintf("%d.log", len(g.running)))
	process, err := child.Start(filepath.Base(cmd.Path), log, cmd, g.cluster.StartClient)
	if err != nil {
		return err
	}
	g.running = append(g.running, process)
	ctx, cancel := context.WithTimeout(ctx, calmWithin)
	defer cancel()
	for {
		conn, err := g.cluster.DialContext(ctx, "tcp", addr)
		if err == nil {
			conn.Close()
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("%w\n%s", err, child.LogTail(log))
		}
		time.Sleep(pollEvery)
	}
}

// start starts one gateway for each node. It lists that node first, so that it
// prefers it.
func (g *Gateways) start(ctx context.Context) error {
	addrs, err := loopback.Free(len(g.cluster.Nodes))
	if err != nil {
		return err
	}
	for i, n := range g.cluster.Nodes {
		addr := addrs[i]
		cmd := exec.Command(n.Binary, "gateway", "--nodes", strings.Join(g.apis(i), ","), "--insecure", "--listen", addr, "--upstream", g.service, "--service", "shop", "--namespace", "authorization")
		cmd.Env = child.EnvWithoutCluster()
		// A test build of onced holds ONCED_RESIDENT bytes of extra memory, like a node with many keys
		// (cmd/onced/resident.go). Only the nodes should do that, so a gateway gets a single byte.
		if os.Getenv("ONCED_RESIDENT") != "" {
			cmd.Env = append(cmd.Env, "ONCED_RESIDENT=1")
		}
		if err := g.run(ctx, cmd, addr); err != nil {
			return err
		}
		g.Clients = append(g.Clients, g.post("http://"+addr+"/charges"))
	}
	return nil
}

// post returns a client that sends each request once.
func (g *Gateways) post(url string) Client {
	transport := &http.Transport{DialContext: g.cluster.DialContext, MaxIdleConnsPerHost: 64}
	return func(ctx context.Context, key string) error {
		r, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(`{"amount":1}`))
		if err != nil {
			return err
		}
		r.GetBody = nil // keeps net/http from sending it again
		r.Header.Set("Content-Type", "application/json")
		r.Header.Set("Idempotency-Key", key)
		r.Header.Set("Authorization", "Bearer customer")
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
