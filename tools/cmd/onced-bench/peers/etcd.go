// This file runs etcd for the comparison: three nodes, and a transaction that creates a key.

package peers

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

func findEtcd(ctx context.Context, t Tools) (string, error) {
	return t.findOrBuild(ctx, "etcd", "go.etcd.io/etcd/server/v3", "go.etcd.io/etcd/server/v3", etcdVersion)
}

// startEtcd starts three nodes of etcd. Throughput is measured with connections to one
// node each, and failover with a client that knows all three.
func startEtcd(_ context.Context, s *System, binary, dir string) error {
	const nodes = 3
	ports, err := freePorts(2 * nodes) // first those for clients, then those for peers
	if err != nil {
		return err
	}
	var cluster, peerURLs, clientAddrs []string
	for i := range nodes {
		ip := "127.0.0.1"
		if s.hosts != nil {
			ip = s.hosts.IPs[i]
		}
		peerURLs = append(peerURLs, fmt.Sprintf("http://%s:%d", ip, ports[nodes+i]))
		cluster = append(cluster, fmt.Sprintf("e%d=%s", i+1, peerURLs[i]))
		clientAddrs = append(clientAddrs, fmt.Sprintf("%s:%d", ip, ports[i]))
	}
	for i := range nodes {
		name := fmt.Sprintf("e%d", i+1)
		if err := s.run(name, dir, program{file: binary, stop: syscall.SIGTERM, args: []string{
			"--name", name, "--data-dir", filepath.Join(dir, name), "--log-level", "warn",
			"--listen-client-urls", "http://" + clientAddrs[i], "--advertise-client-urls", "http://" + clientAddrs[i],
			"--listen-peer-urls", peerURLs[i], "--initial-advertise-peer-urls", peerURLs[i],
			"--initial-cluster", strings.Join(cluster, ","), "--initial-cluster-state", "new",
		}}); err != nil {
			return err
		}
	}
	leases := &etcdLeases{ttl: s.ttl}
	s.connect = func(_ context.Context, node int) (Conn, error) {
		return s.connectEtcd(clientAddrs[node:node+1], leases)
	}
	s.failover = failover{
		connect: func(context.Context) (Conn, error) { return s.connectEtcd(clientAddrs, leases) },
		leader:  func(ctx context.Context) (int, error) { return s.etcdLeader(ctx, clientAddrs) },
		term:    func(ctx context.Context) (uint64, error) { return s.etcdTerm(ctx, clientAddrs) },
	}
	return nil
}

func (s *System) etcdConfig(endpoints []string) clientv3.Config {
	cfg := clientv3.Config{Endpoints: endpoints, DialTimeout: 5 * time.Second, Logger: zap.NewNop()}
	if s.hosts != nil {
		dial := func(ctx context.Context, addr string) (net.Conn, error) { return s.hosts.Dial(ctx, "tcp", addr) }
		cfg.DialOptions = []grpc.DialOption{grpc.WithContextDialer(dial)}
	}
	return cfg
}

func (s *System) connectEtcd(endpoints []string, leases *etcdLeases) (Conn, error) {
	client, err := clientv3.New(s.etcdConfig(endpoints))
	if err != nil {
		return nil, fmt.Errorf("connect to etcd: %w", err)
	}
	return etcdConn{client, leases}, nil
}

// etcdLeader returns the index of the endpoint that reports itself as leader. It need not look for
// nodes that lag behind: a node of etcd responds to a create once it has applied it, and all before it.
// System.AwaitCalm has sent a create to every node before it calls this.
func (s *System) etcdLeader(ctx context.Context, endpoints []string) (int, error) {
	client, err := clientv3.New(s.etcdConfig(endpoints))
	if err != nil {
		return 0, fmt.Errorf("connect to etcd: %w", err)
	}
	defer client.Close()
	for i, endpoint := range endpoints {
		status, err := client.Status(ctx, endpoint)
		if err != nil {
			return 0, fmt.Errorf("ask %s who leads: %w", endpoint, err)
		}
		if status.Leader == status.Header.MemberId {
			return i, nil
		}
	}
	return 0, errors.New("no node of etcd leads")
}

// etcdTerm returns the highest Raft term that the endpoints report.
func (s *System) etcdTerm(ctx context.Context, endpoints []string) (highest uint64, err error) {
	client, err := clientv3.New(s.etcdConfig(endpoints))
	if err != nil {
		return 0, fmt.Errorf("connect to etcd: %w", err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	for _, endpoint := range endpoints {
		status, err := client.Status(ctx, endpoint)
		if err != nil {
			return 0, fmt.Errorf("ask %s for its term: %w", endpoint, err)
		}
		highest = max(highest, status.RaftTerm)
	}
	return highest, nil
}

type etcdConn struct {
	client *clientv3.Client
	leases *etcdLeases
}

func (c etcdConn) Close() { _ = c.client.Close() } // no operation is in flight

// Create stores value if the key has none, and otherwise reads the key, in one transaction.
func (c etcdConn) Create(ctx context.Context, key string, value []byte) ([]byte, bool, error) {
	lease, err := c.leases.current(ctx, c.client)
	if err != nil {
		return nil, false, fmt.Errorf("grant lease: %w", err)
	}
	a, err := c.client.Txn(ctx).
		If(clientv3.Compare(clientv3.CreateRevision(key), "=", 0)).
		Then(clientv3.OpPut(key, string(value), clientv3.WithLease(lease))).
		Else(clientv3.OpGet(key)).
		Commit()
	switch {
	case err != nil:
		return nil, false, fmt.Errorf("run transaction: %w", err)
	case a.Succeeded:
		return value, true, nil
	}
	got := a.Responses[0].GetResponseRange()
	if got == nil || len(got.Kvs) != 1 {
		return nil, false, errors.New("the key of a refused transaction has no value")
	}
	return got.Kvs[0].Value, false, nil
}

// leaseEvery is how long new keys share a lease. A lease for each key would double etcd's writes.
const leaseEvery = 250 * time.Millisecond

// etcdLeases lets keys expire.
type etcdLeases struct {
	ttl      time.Duration
	granting sync.Mutex
	newest   atomic.Pointer[etcdLease]
}

type etcdLease struct {
	id        clientv3.LeaseID
	grantedAt time.Time
}

// current returns the lease for a new key. While one caller gets the next lease, the others go on
// with the last one, unless half of its TTL is over.
func (l *etcdLeases) current(ctx context.Context, client *clientv3.Client) (clientv3.LeaseID, error) {
	if l.ttl == 0 {
		return clientv3.NoLease, nil
	}
	if last := l.newest.Load(); last != nil && time.Since(last.grantedAt) < l.ttl/2 {
		if time.Since(last.grantedAt) < leaseEvery || !l.granting.TryLock() {
			return last.id, nil
		}
		defer l.granting.Unlock()
	}
	granted, err := client.Grant(ctx, int64(l.ttl/time.Second))
	if err != nil {
		return clientv3.NoLease, err
	}
	l.newest.Store(&etcdLease{granted.ID, time.Now()})
	return granted.ID, nil
}
