// Package fault starts a cluster of real onced processes and injects faults into it.
// Every fault must show evidence of its effect, and is healed completely before the next
// one. The same seed gives the same faults.
//
// As root, each node has a host (a network namespace) and a disk of its own: see netns and disk.
// Otherwise all nodes are processes on loopback, and there are no faults of links and
// disks, except for the partitions of Options.Relays.
package fault

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/internal/tests/netns"
	"github.com/onced/onced/tools/chaos/disk"
	"github.com/onced/onced/tools/chaos/node"
	"github.com/onced/onced/tools/chaos/relay"
	"github.com/onced/onced/tools/internal/child"
)

// Options describe a cluster.
type Options struct {
	Nodes    int    // default 3
	Binary   string // of onced
	Dir      string // for the logs (n1.log, …) and, on loopback, the data
	Loopback bool   // nodes without hosts and disks of their own; needs no root
	DiskSize int64  // of each node, in bytes; default 2 GiB
	TLS      bool   // between the nodes and at their APIs
	// Relays lets a node on loopback be partitioned from its peers: see package relay. It needs
	// Loopback, and does not work with TLS.
	Relays bool
	// Names makes nodes know each other by names, which a name server of the cluster resolves. It
	// has no effect on loopback.
	Names bool
	// SyncTime is how long a sync takes during the faults with slow syncs. Default 350 ms.
	SyncTime time.Duration
}

// Cluster is a set of nodes and what they run on.
type Cluster struct {
	Nodes   []*Node
	options Options
	net     *netns.Network // nil on loopback
	names   *nameServer    // nil without Options.Names
	relays  *relay.Network // nil without Options.Relays
	client  *http.Client
	// File holds the certificates with which the nodes trust each other. It is nil without TLS.
	File *cert.File
}

// Node is one node with its host and disk, which are nil on loopback.
type Node struct {
	*node.Node
	Host *netns.Host
	Disk *disk.Disk
	// OwnFlags are flags that only this node gets. Set them before Cluster.Start.
	OwnFlags []string
	fronts   []*front
	// replacements counts how often a fault has replaced the node by an empty one: n1 comes back as
	// n1.1, then as n1.2. Only one fault at a time changes it.
	replacements int
	// mayBeDamaged is set while damagedVoter lets the node run on. It may never be ready then.
	mayBeDamaged bool
	// withoutPower has what the node logged between each power cut and its death. See Panic.
	withoutPower []logRange
}

// API returns the base URL of the node's API.
func (n *Node) API() string { return n.Scheme + "://" + n.HTTPAddr }

// Gateway returns the base URL of the node's gateway.
func (n *Node) Gateway() string { return "http://" + n.GatewayAddr }

const (
	// readyWithin bounds a wait for the cluster, such as for a leader.
	readyWithin = 60 * time.Second
	pollEvery   = 20 * time.Millisecond
	// requestTimeout bounds one request to a node.
	requestTimeout = 2 * time.Second

	httpPort, raftPort, gatewayPort = 18001, 17001, 19001
)

// New prepares a cluster but starts no node. If it fails, it leaves nothing behind.
func New(ctx context.Context, o Options) (c *Cluster, err error) {
	o.Nodes = cmp.Or(o.Nodes, 3)
	o.DiskSize = cmp.Or(o.DiskSize, 2<<30) // a log segment takes 64 MiB at once, and each change of leader may begin one
	c = &Cluster{options: o}
	partial := c // the returns below set c to nil
	defer func() {
		if err != nil {
			err = errors.Join(err, partial.Stop(context.WithoutCancel(ctx)))
		}
	}()
	if !o.Loopback {
		if c.net, err = netns.New(ctx, o.Nodes); err != nil {
			return nil, err
		}
	}
	if o.Names && c.net != nil {
		if c.names, err = startNameServer(ctx, append(slices.Clone(c.net.Hosts), c.net.Clients)); err != nil {
			return nil, err
		}
	}
	if o.TLS {
		if c.File, err = cert.New(time.Now()); err == nil {
			err = errors.Join(os.RemoveAll(c.filePath()), c.File.Create(c.filePath())) // replaces that of an earlier run
		}
		if err != nil {
			return nil, err
		}
	}
	c.client = &http.Client{Transport: c.File.Operator(&http.Transport{DialContext: c.DialContext, MaxIdleConnsPerHost: 8, IdleConnTimeout: 5 * time.Second})}
	var addrs []string
	if o.Loopback {
		if addrs, err = loopback.Free(addrsPerNode * o.Nodes); err != nil {
			return nil, err
		}
	}
	if o.Relays {
		c.relays = new(relay.Network)
	}
	var peers []string
	for i := range o.Nodes {
		n, err := c.newNode(ctx, i, addrs)
		if err != nil {
			return nil, fmt.Errorf("lay out node %d: %w", i+1, err)
		}
		c.Nodes = append(c.Nodes, n)
		if o.Relays {
			if err := c.addRelay(n); err != nil {
				return nil, fmt.Errorf("start the relay of %s: %w", n.ID, err)
			}
		}
		peers = append(peers, n.ID+"="+cmp.Or(n.RaftAdvertise, n.RaftAddr))
	}
	for _, n := range c.Nodes {
		n.Peers = strings.Join(peers, ",")
	}
	return c, nil
}

func (c *Cluster) filePath() string { return filepath.Join(c.options.Dir, "onced.pem") }

// addrsPerNode counts the addresses of the API, of raft and of the gateway.
const addrsPerNode = 3

// newNode prepares a node, with a host and a disk of its own. On loopback it has neither, and its
// addresses are from addrs.
func (c *Cluster) newNode(ctx context.Context, index int, addrs []string) (*Node, error) {
	id := fmt.Sprintf("n%d", index+1)
	cfg := node.Config{ID: id, Binary: c.options.Binary, Log: filepath.Join(c.options.Dir, id+".log"), Client: c.client, Scheme: "http"}
	if c.File != nil {
		cfg.Scheme = "https"
	}
	n := &Node{}
	if c.net == nil {
		own := addrs[index*addrsPerNode:]
		cfg.HTTPAddr, cfg.RaftAddr, cfg.GatewayAddr = own[0], own[1], own[2]
		cfg.DataDir = filepath.Join(c.options.Dir, id, "data")
		n.Node = node.New(cfg)
		return n, os.MkdirAll(filepath.Dir(cfg.DataDir), 0o700)
	}
	d, err := disk.New(ctx, c.options.DiskSize)
	if err != nil {
		return nil, err
	}
	n.Host, n.Disk = c.net.Hosts[index], d
	cfg.HTTPAddr, cfg.RaftAddr, cfg.GatewayAddr = n.Host.At(httpPort), c.ByName(n.Host.At(raftPort)), n.Host.At(gatewayPort)
	cfg.DataDir = filepath.Join(d.Dir, "data")
	cfg.Launch = n.Host.Start
	n.Node = node.New(cfg)
	return n, nil
}

// addRelay makes the peers of n reach it through a relay.
func (c *Cluster) addRelay(n *Node) error {
	addrs, err := loopback.Free(1)
	if err != nil {
		return err
	}
	n.RaftAdvertise = addrs[0]
	dial := func(ctx context.Context) (net.Conn, error) { return c.DialContext(ctx, "tcp", n.RaftAddr) }
	return n.AddFront(n.RaftAdvertise, relay.Relay{Network: c.relays, Node: n.ID, Dial: dial}.Serve)
}

// ByName returns addr with the name of its host, if the cluster uses names. Only processes on the
// cluster's hosts can look the name up.
func (c *Cluster) ByName(addr string) string {
	if c.names == nil {
		return addr
	}
	ip, port, _ := net.SplitHostPort(addr)
	for name, known := range c.names.addrs {
		if known.String() == ip {
			return net.JoinHostPort(strings.TrimSuffix(name, "."), port)
		}
	}
	return addr
}

// StartClient starts a process on the host of the clients.
func (c *Cluster) StartClient(cmd *exec.Cmd) error {
	if c.net == nil {
		return cmd.Start()
	}
	return c.net.Clients.Start(cmd)
}

// Listen opens a listener that every node can reach, for the service behind the gateways.
func (c *Cluster) Listen(ctx context.Context) (net.Listener, error) {
	if c.net == nil {
		return (&net.ListenConfig{}).Listen(ctx, "tcp", "127.0.0.1:0")
	}
	return c.net.Clients.Listen(ctx, 0)
}

// DialContext connects to a node as the clients do.
func (c *Cluster) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if c.net == nil {
		return (&net.Dialer{}).DialContext(ctx, network, addr)
	}
	return c.net.DialContext(ctx, network, addr)
}

// Start starts all nodes, and adds flags to their command lines. It waits until they are ready, and
// until the leader has found out which features all of them support. Gateways run only if
// --upstream is a flag.
func (c *Cluster) Start(ctx context.Context, flags ...string) error {
	gateways := strings.Contains(strings.Join(flags, " "), "--upstream")
	for _, n := range c.Nodes {
		n.Flags = flags
		switch {
		case c.File != nil:
			n.Flags = append(slices.Clip(flags), "--tls", c.filePath())
		case c.net != nil:
			n.Flags = append(slices.Clip(flags), "--insecure")
		}
		n.Flags = slices.Concat(n.Flags, n.OwnFlags)
		if c.names != nil {
			n.Flags = append(n.Flags, "--http-names", nameOf(n.Host))
		}
		if !gateways {
			n.GatewayAddr = ""
		}
		if err := n.Start(); err != nil {
			return err
		}
	}
	if err := c.awaitReady(ctx); err != nil {
		for _, n := range c.Nodes {
			if !n.Up() { // its log says why, such as a flag that it refused
				return fmt.Errorf("%s ended before it was ready:\n%s", n.Name(), child.LogTail(n.Log))
			}
		}
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, readyWithin)
	defer cancel()
	return await(ctx, "the cluster to agree on a feature level", func() bool {
		v, err := c.Nodes[0].View(ctx)
		return err == nil && v.FeatureLevel > 0
	})
}

// Heal resumes paused nodes, starts those that are down, and waits until all are ready.
func (c *Cluster) Heal(ctx context.Context) error {
	for _, n := range c.Nodes {
		if err := n.Resume(); err != nil {
			return fmt.Errorf("heal: %w", err)
		}
		if !n.Up() {
			if err := n.Start(); err != nil {
				return fmt.Errorf("heal: %w", err)
			}
		}
	}
	return c.awaitReady(ctx)
}

// Stop kills all nodes and removes their hosts and disks. The logs stay. It may be called
// at any time, and more than once.
func (c *Cluster) Stop(ctx context.Context) error {
	var errs []error
	for _, n := range c.Nodes {
		errs = append(errs, n.Resume(), n.Kill(ctx))
	}
	if c.client != nil {
		c.client.CloseIdleConnections()
	}
	for _, n := range c.Nodes {
		if n.Disk != nil {
			errs = append(errs, n.Disk.Remove(ctx))
			n.Disk = nil
		}
	}
	if c.names != nil {
		errs = append(errs, c.names.close())
		c.names = nil
	}
	if c.net != nil {
		errs = append(errs, c.net.Close())
		c.net = nil
	}
	return errors.Join(errs...)
}

// awaitReady waits until every node reports that it is ready, or that it is damaged if it should be.
func (c *Cluster) awaitReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, readyWithin)
	defer cancel()
	for _, n := range c.Nodes {
		err := await(ctx, n.Name()+" to be ready", func() bool { return !n.Up() || c.ready(ctx, n) || n.mayBeDamaged && n.saysDamaged(ctx) })
		if err == nil && !n.Up() {
			err = fmt.Errorf("%s has ended: see %s", n.Name(), filepath.Base(n.Log))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (c *Cluster) ready(ctx context.Context, n *Node) bool {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return n.Ready(ctx)
}

// await polls ok until it returns true or ctx ends.
func await(ctx context.Context, what string, ok func() bool) error {
	tick := time.NewTicker(pollEvery)
	defer tick.Stop()
	for !ok() {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("wait for %s: %w", what, ctx.Err())
		}
	}
	return nil
}

// Leadership is a leader and its term, as the nodes report them.
type Leadership struct {
	Leader *Node // nil if none is known
	Term   uint64
}

func (l Leadership) String() string {
	if l.Leader == nil {
		return fmt.Sprintf("nobody in term %d", l.Term)
	}
	return fmt.Sprintf("%s in term %d", l.Leader.Name(), l.Term)
}

// Leadership asks all running nodes at once who leads. The response with the highest term wins.
func (c *Cluster) Leadership(ctx context.Context) Leadership { return c.leadershipOf(ctx, c.Nodes) }

// leadershipOf asks only the given nodes.
func (c *Cluster) leadershipOf(ctx context.Context, nodes []*Node) (l Leadership) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var mu sync.Mutex
	var asking sync.WaitGroup
	for _, n := range nodes {
		if !n.Up() || n.Paused() {
			continue
		}
		asking.Go(func() {
			v, err := n.View(ctx)
			mu.Lock()
			defer mu.Unlock()
			if err == nil && v.Leader != "" && v.Term >= l.Term {
				l = Leadership{c.nodeNamed(v.Leader), v.Term}
			}
		})
	}
	asking.Wait()
	return l
}

func (c *Cluster) nodeNamed(id string) *Node {
	for _, n := range c.Nodes {
		if n.Name() == id {
			return n
		}
	}
	return nil
}

// others returns all nodes except the given ones.
func (c *Cluster) others(except ...*Node) []*Node {
	return slices.DeleteFunc(slices.Clone(c.Nodes), func(n *Node) bool { return slices.Contains(except, n) })
}
