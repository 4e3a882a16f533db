package cluster

import (
	"cmp"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/cluster/logstore"
	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/configcheck"
	"github.com/onced/onced/internal/limits"
)

// Peer is one node of the list that every node of a new cluster is started with.
type Peer = peer.Peer

// Config is what a node is started with. Most fields that are zero take their default. Package main
// makes flags, variables, settings of the YAML file and docs/reference.md from the fields with a
// help text. ConfigErrors returns what is wrong.
type Config struct {
	NodeID   string `group:"Node:" name:"node-id" default:"n1" help:"Unique ID of this node within its cluster."`
	DataDir  string `group:"Node:" default:"./onced-data" type:"path" help:"Directory in which the node stores its data. It is created if it does not exist."`
	HTTPAddr string `group:"Node:" name:"http-addr" default:"127.0.0.1:8001" help:"Listen address of the node's HTTP API."`

	RaftAddr       string `default:"127.0.0.1:7001" help:"Listen address for Raft traffic between nodes."`
	RaftAdvertise  string `placeholder:"HOST:PORT" help:"Raft address to advertise to the other nodes, if it differs from --raft-addr. Set it to use a host name, or when listening on all interfaces (--raft-addr :7001)."`
	Peers          []Peer `type:"peers" placeholder:"LIST" help:"Initial members of a new cluster: id=host:port,… After the first start, the list is used to find nodes whose addresses have changed. A node does not start if the list gives it another address than its own, or omits it without an explicit --await-bootstrap."`
	AwaitBootstrap bool   `help:"Do not form a new cluster until an operator runs \"onced node bootstrap\". With --await-bootstrap=false, nodes that all lose their volumes form an empty cluster, and every retry runs again. Nodes restored from a backup do not wait. Default: true if --peers lists this node and others."`
	Join           string `placeholder:"HOST:PORT" help:"Raft address of any member of an existing cluster to join. This node starts empty and waits until an operator adds it with \"onced node add\"."`

	MaxStore int64 `group:"Keys and limits:" type:"size" default:"0" help:"Storage quota. When the store reaches this size on disk, requests with new keys get 507, while retries of existing keys still work. At least 64MiB, or 0 for no limit."`

	// A leader counts as lost after 0.4 s of silence with lan, and after 2 s with wan (for networks that
	// stall).
	Profile          string        `group:"Tuning:" hidden:"" name:"raft-profile" default:"lan" enum:"lan,wan" help:"Raft timeout profile: \"lan\" (400ms heartbeat timeout) or \"wan\" (2s)."`
	LogStore         string        `group:"Tuning:" hidden:"" default:"wal" enum:"wal,bolt" help:"Raft log storage for a new data directory: \"wal\" (raft-wal) or the slower \"bolt\" (raft-boltdb). An existing data directory keeps its current log storage."`
	SnapshotEntries  uint64        `group:"Tuning:" hidden:"" default:"8192" help:"Number of new Raft log entries that triggers a snapshot: 1 to 1048576."`
	SnapshotInterval time.Duration `group:"Tuning:" hidden:"" default:"10s" help:"How often the node checks whether to take a snapshot: 100ms to 1h. Random jitter makes each interval up to twice as long."`
	TrailingLogs     uint64        `group:"Tuning:" hidden:"" name:"trailing-entries" default:"65536" help:"Number of Raft log entries kept after a snapshot so that lagging followers can catch up: 1 to 1048576. Fewer are kept if they exceed 4 GiB, or a quarter of --max-store if that is set. A follower that is further behind receives a full snapshot."`
	MaxClockSkew     time.Duration `group:"Tuning:" hidden:"" default:"1s" help:"Maximum expected error of this node's clock. If a key is this close to expiring, the node forwards that key's retries to the leader instead of replaying the response itself."`

	// RequestTimeout bounds how long a request waits for a leader and its commit. Default 10 s.
	RequestTimeout time.Duration `kong:"-"`
	// Certificates make nodes speak TLS with each other. Default: plain text.
	Certificates *cert.Keeper `kong:"-"`
	// CacheBytes is the memory for the caches of the state. Default 128 MiB.
	CacheBytes int64 `kong:"-"`
	// Settings returns the text of the settings outside Config that must be the same on all nodes, such as
	// --ttl, as this node would have it with these fields in --unique. The node's status shows a digest of it.
	Settings func(unique []string) string `kong:"-"`
	// UnsafeForUpgrade says why the settings must not be used in a cluster that 0.18.0 or an earlier release has
	// served, until all nodes are upgraded. The node stops with this error in such a cluster. Default: they may be used.
	UnsafeForUpgrade error `kong:"-"`
	// Unique are the fields of --unique. The node adds them to the cluster's unique fields.
	Unique []string `kong:"-"`
	// UniqueStep is how many resources or values one log entry adds to the index of a unique field. Default 1,000.
	UniqueStep int `kong:"-"`
	// Version is the release of this program. The node's status shows it.
	Version string `kong:"-"`
	// Log takes the node's log messages. Default: slog.Default().
	Log *slog.Logger `kong:"-"`
	// Metrics is where the node registers its metrics. Default: nowhere.
	Metrics prometheus.Registerer `kong:"-"`
	// Clock returns the wall time. Default: time.Now. No timeout depends on it.
	Clock func() time.Time `kong:"-"`
	// Platform is what the node runs on. Default: DataDir and TCP.
	Platform Platform `kong:"-"`

	// logOptions are for the log store. Tests use them to make its disk hang.
	logOptions logstore.Options
	// firstScrubAfter leaves the disk to a node that has just started, and is catching up. Default 1 min.
	firstScrubAfter time.Duration
}

func (c Config) withDefaults() Config {
	c.RaftAdvertise = cmp.Or(c.RaftAdvertise, c.RaftAddr)
	c.Profile = cmp.Or(c.Profile, "lan")
	c.RequestTimeout = cmp.Or(c.RequestTimeout, 10*time.Second)
	c.MaxClockSkew = cmp.Or(c.MaxClockSkew, time.Second)
	c.SnapshotEntries = cmp.Or(c.SnapshotEntries, 8192)
	c.SnapshotInterval = cmp.Or(c.SnapshotInterval, 10*time.Second)
	c.TrailingLogs = cmp.Or(c.TrailingLogs, 65536)
	c.CacheBytes = cmp.Or(c.CacheBytes, 128<<20)
	c.UniqueStep = cmp.Or(c.UniqueStep, 1000)
	c.firstScrubAfter = cmp.Or(c.firstScrubAfter, time.Minute)
	c.Log = cmp.Or(c.Log, slog.Default())
	c.Platform = cmp.Or(c.Platform, DefaultPlatform(c))
	if c.Clock == nil {
		c.Clock = time.Now
	}
	return c
}

// ConfigErrors returns everything that is wrong with c. Each m.Add has a condition, the flags that are to
// blame if it holds, and the message.
func (c Config) ConfigErrors() (m configcheck.Errors) {
	c.RaftAdvertise = cmp.Or(c.RaftAdvertise, c.RaftAddr)
	m.Add(!limits.IsName(c.NodeID), "node-id", "node id %q: %s", c.NodeID, peer.IDRule)
	m.Add(c.DataDir == "", "data-dir", "no data directory: set --data-dir")
	m = append(m, c.addrErrors()...)
	m.Add(c.Profile != "lan" && c.Profile != "wan", "raft-profile", "raft profile %q: use lan or wan", c.Profile)
	m.Add(c.MaxClockSkew < time.Millisecond || c.MaxClockSkew > time.Hour, "max-clock-skew", "max clock skew %v: use 1ms to 1h", c.MaxClockSkew)
	m.Add(c.Join != "" && len(c.Peers) > 0, "peers join", "both --join and --peers are set: use --peers for the first start of a new cluster, or --join to add a node to an existing cluster")
	if c.Join != "" {
		err := checkAddr(c.Join)
		m.Add(err != nil, "join", "join address: %w", err)
	}
	return append(m, c.peerErrors()...)
}

// addrErrors returns what is wrong with the addresses for peers.
func (c Config) addrErrors() (m configcheck.Errors) {
	err := checkAddr(c.RaftAddr)
	if c.RaftAdvertise == c.RaftAddr {
		m.Add(err != nil, "raft-addr", "raft address: %w. To listen on all interfaces, also set --raft-advertise to the address that other nodes should use", err)
		return m
	}
	err = checkPort(c.RaftAddr)
	m.Add(err != nil, "raft-addr", "raft address: %w", err)
	err = checkAddr(c.RaftAdvertise)
	m.Add(err != nil, "raft-advertise", "--raft-advertise: %w", err)
	m.Add(isUnspecified(c.RaftAdvertise), "raft-advertise", "--raft-advertise: %s is a wildcard address: set an address at which the other nodes can reach this node", c.RaftAdvertise)
	return m
}

func (c Config) peerErrors() (m configcheck.Errors) {
	ids, addrs := map[string]bool{}, map[string]bool{}
	for _, p := range c.Peers {
		m.Add(!limits.IsName(p.ID), "peers", "peer id %q: %s", p.ID, peer.IDRule)
		err := checkAddr(p.Addr)
		m.Add(err != nil, "peers", "peer %s: %w", p.ID, err)
		m.Add(ids[p.ID], "peers", "peer %s is listed twice", p.ID)
		m.Add(addrs[p.Addr], "peers", "peer address %s is listed twice", p.Addr)
		ids[p.ID], addrs[p.Addr] = true, true
		m.Add(p.ID == c.NodeID && p.Addr != c.RaftAdvertise, "peers", "peer list gives this node (%s) the address %s, but its raft address is %s: make them the same", p.ID, p.Addr, c.RaftAdvertise)
	}
	m.Add(len(c.Peers) > 0 && !ids[c.NodeID] && !c.AwaitBootstrap, "peers", "peer list does not include this node (%s): list every node in --peers by its --node-id, including this one", c.NodeID)
	return m
}

func checkAddr(addr string) error {
	if host, _, err := net.SplitHostPort(addr); err == nil && host == "" {
		return fmt.Errorf("%q has no host: other nodes must be able to connect to this address", addr)
	}
	if len(addr) > limits.MaxKey {
		return fmt.Errorf("%.40q… has %d bytes: use at most %d", addr, len(addr), limits.MaxKey)
	}
	return checkPort(addr)
}

func checkPort(addr string) error {
	_, port, err := net.SplitHostPort(addr)
	if err != nil {
		return fmt.Errorf("%q is not host:port, such as 10.0.0.1:7001", addr)
	}
	if _, err := net.LookupPort("tcp", port); err != nil {
		return fmt.Errorf("%q has no valid port", addr)
	}
	return nil
}

// Timeouts are raft's. Heartbeat is how long a follower hears no leader before it asks for
// votes. Election is how long a candidate waits before it asks again. Both are random, up to
// twice as long. LeaderLease is how long a leader has no quorum before it steps down.
type Timeouts struct{ Heartbeat, Election, LeaderLease time.Duration }

// TimeoutsOf returns the timeouts of a profile, lan or wan.
func TimeoutsOf(profile string) Timeouts {
	if profile == "wan" {
		return Timeouts{2 * time.Second, 2 * time.Second, 1500 * time.Millisecond}
	}
	return Timeouts{400 * time.Millisecond, 400 * time.Millisecond, 300 * time.Millisecond}
}
