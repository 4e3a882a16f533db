// Package solo quickly records a real history of calls and responses, without faults. It runs one
// node in this process, with its API and gateway on sockets, under the clients of package load.
package solo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"path/filepath"
	"sync"
	"time"

	"github.com/onced/onced/api"
	"github.com/onced/onced/cluster"
	"github.com/onced/onced/gateway"
	"github.com/onced/onced/tools/chaos/history"
	"github.com/onced/onced/tools/chaos/load"
	"github.com/onced/onced/tools/internal/wait"
)

// ttl is the retention of records that set none themselves. It is short, so that some
// records expire during the run.
const ttl = 2 * time.Second

// readyWithin bounds the start of the node.
const readyWithin = 30 * time.Second

// Config describes a run.
type Config struct {
	Dir      string        // for the node's data
	Seed     uint64        // of the load
	Duration time.Duration // of the load
	MinKeys  int           // on a slow machine, the load continues until it has used this many keys
	Bursts   bool          // the load ends with each kind of burst of large bodies
	To       io.Writer     // receives the history as well
}

// Run runs the node under load and returns the history.
func Run(ctx context.Context, cfg Config) (h *history.History, err error) {
	began := time.Now()
	clock := func() history.Nano { return history.Span(time.Since(began)) }
	writer := history.NewWriter(cfg.To, history.Run{
		Seed: cfg.Seed, Started: began.UTC(), Nodes: []string{nodeID}, TTL: history.Span(ttl), Load: history.Span(cfg.Duration),
	})
	stopWatching := writer.WatchClock(clock, time.Now)
	defer stopWatching()
	n, err := start(ctx, cfg.Dir, writer, clock)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, n.stop()) }()
	clients := load.New(load.Config{
		Nodes:   []load.Node{{ID: nodeID, API: n.api.url(), Gateway: n.gateway.url()}},
		Dial:    new(net.Dialer).DialContext,
		History: writer, Clock: clock, Seed: cfg.Seed, TTL: ttl, Pause: 10 * time.Millisecond, LateField: true, Tickets: true,
	})
	defer clients.Close()
	loading, cancel := context.WithCancel(ctx)
	go func() { // ends the load
		defer cancel()
		until := time.Now().Add(cfg.Duration)
		for ctx.Err() == nil && (time.Now().Before(until) || clients.Keys() < cfg.MinKeys) {
			time.Sleep(20 * time.Millisecond)
		}
	}()
	clients.Run(loading)
	for n := 0; cfg.Bursts && n < load.BurstKinds; n++ {
		clients.Burst(ctx, n)
	}
	loadEnded := clock()
	clients.ReadBack(ctx)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	hash, err := n.cluster.Hash()
	if err != nil {
		return nil, fmt.Errorf("hash state: %w", err)
	}
	writer.State(&history.State{Node: nodeID, Index: n.cluster.Meta().GetAppliedIndex(), Hash: fmt.Sprintf("%x", hash)})
	n.upstream.Close()
	stopWatching()
	return writer.Finish(history.End{At: clock(), LoadEnded: loadEnded})
}

const nodeID = "n1"

// node is the node with its servers and its upstream.
type node struct {
	cluster  *cluster.Node
	proxy    *gateway.Gateway
	upstream *load.Upstream
	api      *server
	gateway  *server // serves proxy
}

func start(ctx context.Context, dir string, to *history.Writer, clock func() history.Nano) (n *node, err error) {
	n = new(node)
	defer func() {
		if err != nil {
			err = errors.Join(err, n.stop())
		}
	}()
	log := slog.New(slog.DiscardHandler)
	listeners, err := listen(4)
	if err != nil {
		return n, err
	}
	apiListener, gatewayListener, upstreamListener, raftListener := listeners[0], listeners[1], listeners[2], listeners[3]
	// The node opens its raft address itself: find a free port for it.
	raft := raftListener.Addr().String()
	if err := raftListener.Close(); err != nil {
		return n, fmt.Errorf("free port: %w", err)
	}
	n.upstream = load.StartUpstream(upstreamListener, to, clock)
	n.cluster, err = cluster.Open(ctx, cluster.Config{
		NodeID: nodeID, DataDir: filepath.Join(dir, nodeID), RaftAddr: raft, HTTPAddr: apiListener.Addr().String(), Unique: []string{"email", history.SeatField}, Log: log,
	})
	if err != nil {
		return n, fmt.Errorf("open node: %w", err)
	}
	handler := api.New(api.Config{Cluster: n.cluster, TTL: ttl, Log: log})
	n.api = serve(apiListener, api.NewHTTPServer(handler))
	n.proxy, err = gateway.New(gateway.Config{
		Cluster: n.cluster, Upstreams: []*url.URL{{Scheme: "http", Host: upstreamListener.Addr().String()}}, Routes: load.Routes(), Log: log,
		Default: gateway.Settings{Namespace: "authorization"},
	})
	if err != nil {
		return n, fmt.Errorf("make gateway: %w", err)
	}
	n.gateway = serve(gatewayListener, gateway.NewHTTPServer(n.proxy, log))
	return n, n.awaitReady(ctx)
}

func listen(count int) (all []net.Listener, err error) {
	for range count {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, fmt.Errorf("listen: %w", err)
		}
		all = append(all, l)
	}
	return all, nil
}

func (n *node) awaitReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, readyWithin)
	defer cancel()
	for err := n.cluster.Ready(); err != nil; err = n.cluster.Ready() {
		if wait.For(ctx, time.Millisecond) != nil {
			return fmt.Errorf("wait for node: %w: %w", err, ctx.Err())
		}
	}
	return nil
}

func (n *node) stop() error {
	var errs []error
	for _, s := range []*server{n.gateway, n.api} {
		if s != nil {
			errs = append(errs, s.stop())
		}
	}
	if n.proxy != nil {
		n.proxy.Close()
	}
	if n.upstream != nil {
		n.upstream.Close()
	}
	if n.cluster != nil {
		errs = append(errs, n.cluster.Close())
	}
	return errors.Join(errs...)
}

// server runs an HTTP server until stop.
type server struct {
	http   *http.Server
	on     net.Listener
	served sync.WaitGroup
}

func serve(on net.Listener, s *http.Server) *server {
	r := &server{http: s, on: on}
	r.served.Go(func() { _ = s.Serve(on) })
	return r
}

func (s *server) url() string { return "http://" + s.on.Addr().String() }

func (s *server) stop() error {
	defer s.served.Wait()
	return s.http.Close()
}
