// Package peers starts the systems that onced is compared with, and connects to them.
//
// All of them store a value under a key only if the key has none. Servers run on free
// loopback ports with their data in the caller's directory, and are configured to sync
// each write before they respond.
package peers

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"sync"
	"time"

	"github.com/onced/onced/internal/tests/loopback"
)

const (
	readyTimeout    = 30 * time.Second
	readyProbeEvery = 100 * time.Millisecond // interval between two probes

	// poolSize is the most connections of a pool. The libraries' defaults, 4 for PostgreSQL and 20 for
	// Redis on two CPUs, would let few writes share a disk sync.
	poolSize = 64
)

// Peer is a system to compare with.
type Peer struct {
	Name     string
	Majority bool   // whether an acknowledged create is on the disks of a majority of nodes
	Shared   bool   // whether its library sends concurrent operations on one connection; if not, it has a pool
	Setting  string // the configuration, and how a create works
	Failover string // when a new leader takes over, and what the client does until then; empty for one node
	OnHosts  bool   // whether StartOn can run each node in a network namespace
	Expiry   string // how keys expire; empty if the comparison gives it no TTL
	Batch    string // how one call stores many keys; empty if its Conn is no Batcher

	// TTL is how long keys last in the systems that are started from now on. 0 means for ever.
	TTL time.Duration

	install func(ctx context.Context, tools Tools) (program string, err error)
	start   func(ctx context.Context, s *System, program, dir string) error
}

// All are all peers, in the order of the documentation.
var All = []Peer{
	{
		Name: "etcd", Majority: true, Shared: true, OnHosts: true, install: findEtcd, start: startEtcd,
		Setting:  "three nodes; a transaction that puts the key if it has no revision, and gets it (linearizably) otherwise",
		Failover: "election timeout 1 s, heartbeats every 100 ms; clientv3 with all endpoints, which sends no transaction again",
		Expiry:   fmt.Sprintf("the keys of each %v share a lease, and their values go with them", leaseEvery),
	}, {
		Name: "nats", Majority: true, Shared: true, install: findNATS, start: startNATS,
		Setting:  "NATS JetStream, three nodes, key-value bucket of three replicas, sync_interval always; update at revision 0, and get where the key exists",
		Failover: "election timeout 4 to 9 s, heartbeats every second; nats.go with all URLs, which publishes again every 250 ms while nobody takes it",
		Expiry:   "the bucket has that TTL, which also drops the values",
		Batch:    "asynchronous publishes to the bucket's stream that expect the sequence number 0, and then a wait for all acknowledgements",
	}, {
		Name: "postgres", install: findPostgres, start: startPostgres,
		Setting: fmt.Sprintf("PostgreSQL, one node, synchronous_commit on; one pgxpool of %d connections; INSERT … ON CONFLICT DO NOTHING RETURNING, and SELECT on a conflict", poolSize),
	}, {
		Name: "redis", install: findRedis, start: startRedis,
		Setting: fmt.Sprintf("Redis, one node, appendfsync always; one client of go-redis with %d connections; SET NX GET", poolSize),
	},
}

// Find returns the peer with this name.
func Find(name string) (Peer, error) {
	if i := slices.IndexFunc(All, func(p Peer) bool { return p.Name == name }); i >= 0 {
		return All[i], nil
	}
	return Peer{}, fmt.Errorf("no system is called %q", name)
}

// Install returns the path of the server program. If it is missing, and tools allow it,
// Install installs it.
func (p Peer) Install(ctx context.Context, tools Tools) (string, error) {
	if program := tools.Programs[p.Name]; program != "" {
		return program, nil
	}
	return p.install(ctx, tools)
}

// Conn is a client of the system's own Go library for one node: a connection, or a pool of them.
// Goroutines may share it.
type Conn interface {
	// Create stores value under key unless the key has a value. It returns the value that
	// the key then has, and whether it was created now.
	Create(ctx context.Context, key string, value []byte) (kept []byte, created bool, err error)
	// Close closes the connection.
	Close()
}

// Batcher is a Conn that can store many keys in one call.
type Batcher interface {
	// CreateAll stores each value under its key, unless the key has a value. That is an error.
	CreateAll(ctx context.Context, keys []string, values [][]byte) error
}

// System is a running peer.
type System struct {
	// The peer's start function fills in nodes, connect and failover.
	hosts    *Hosts        // nil on loopback
	ttl      time.Duration // of keys; 0 means for ever
	nodes    []*server
	connect  func(ctx context.Context, node int) (Conn, error)
	failover failover             // set if the peer has a Failover
	shared   map[int]*sharedConns // by node; see Share
}

// Start starts a fresh system and returns when every node accepts creates. dir is an
// empty directory for its data. After an error no server is left running.
func (p Peer) Start(ctx context.Context, program, dir string) (*System, error) {
	return p.StartOn(ctx, program, dir, nil)
}

// Hosts are network namespaces, one for each node, so that links between nodes can be cut.
type Hosts struct {
	IPs   []string
	Start []func(*exec.Cmd) error // for each node: starts a process in its namespace
	// Dial connects to a node as a client.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
}

// StartOn is Start for a peer with OnHosts. If hosts is nil, the nodes run on loopback.
func (p Peer) StartOn(ctx context.Context, program, dir string, hosts *Hosts) (*System, error) {
	s := &System{hosts: hosts, ttl: p.TTL}
	if err := p.start(ctx, s, program, dir); err != nil {
		return nil, errors.Join(fmt.Errorf("start %s: %w", p.Name, err), s.Stop())
	}
	if err := s.awaitReady(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("start %s: %w", p.Name, err), s.Stop())
	}
	return s, nil
}

// Nodes returns the number of nodes.
func (s *System) Nodes() int { return len(s.nodes) }

// Share makes Connect use only n connections to each node, in turn. They stay open until
// Stop. There must be no connection yet.
func (s *System) Share(n int) {
	s.shared = make(map[int]*sharedConns)
	for node := range s.nodes {
		s.shared[node] = &sharedConns{conns: make([]Conn, n)}
	}
}

// Connect returns a connection to a node. The first one is 0.
func (s *System) Connect(ctx context.Context, node int) (Conn, error) {
	connect := func() (Conn, error) { return s.connect(ctx, node) }
	if shared := s.shared[node]; shared != nil {
		return shared.next(connect)
	}
	return connect()
}

// sharedConns are the connections to one node. Each is opened when it is first needed.
type sharedConns struct {
	mu    sync.Mutex
	conns []Conn
	given int // how many times next was called
}

func (c *sharedConns) next(connect func() (Conn, error)) (_ Conn, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	at := c.given % len(c.conns)
	if c.conns[at] == nil {
		if c.conns[at], err = connect(); err != nil {
			return nil, err
		}
	}
	c.given++
	return sharedConn{c.conns[at]}, nil
}

func (c *sharedConns) close() {
	for _, conn := range c.conns {
		if conn != nil {
			conn.Close()
		}
	}
}

// sharedConn ignores Close, since others use the connection too.
type sharedConn struct{ Conn }

func (sharedConn) Close() {}

func (c sharedConn) CreateAll(ctx context.Context, keys []string, values [][]byte) error {
	return c.Conn.(Batcher).CreateAll(ctx, keys, values)
}

// awaitReady waits until every node accepts a create.
func (s *System) awaitReady(ctx context.Context) error {
	for node := range s.nodes {
		if err := s.await(ctx, node, func(ctx context.Context) error { return s.tryCreate(ctx, node) }); err != nil {
			return err
		}
	}
	return nil
}

// await repeats try until it succeeds, a server ends, or 30 s have passed. node is the one whose
// name and log the error shows.
func (s *System) await(ctx context.Context, node int, try func(context.Context) error) error {
	limit, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	for {
		err := try(limit)
		if err == nil {
			return nil
		}
		if ended := s.Ended(); ended != nil {
			return ended
		}
		select {
		case <-limit.Done():
			if ctx.Err() != nil {
				return ctx.Err()
			}
			return fmt.Errorf("%s is not ready after %s: %w\n%s", s.nodes[node].name, readyTimeout, err, s.nodes[node].logTail())
		case <-time.After(readyProbeEvery):
		}
	}
}

func (s *System) tryCreate(ctx context.Context, node int) error {
	const within = 5 * time.Second
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	c, err := s.connect(ctx, node)
	if err != nil {
		return err
	}
	defer c.Close()
	key := fmt.Sprintf("00000000-0000-4000-8000-%012d", node)
	_, _, err = c.Create(ctx, key, []byte(`{}`))
	return err
}

// freePorts returns n different free ports on loopback.
func freePorts(n int) (ports []int, err error) {
	first, err := loopback.Ports(n)
	for i := range n {
		ports = append(ports, first+i)
	}
	return ports, err
}
