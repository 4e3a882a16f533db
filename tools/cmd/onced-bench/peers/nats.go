// This file runs NATS for the comparison: three nodes of JetStream, with a key-value bucket.

package peers

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const natsBucket = "keys"

func findNATS(ctx context.Context, t Tools) (string, error) {
	const module = "github.com/nats-io/nats-server/v2"
	return t.findOrBuild(ctx, "nats-server", module, module, natsVersion)
}

// startNATS starts three servers. onced is compared with their key-value store, in which only one
// client can create a key.
func startNATS(_ context.Context, s *System, binary, dir string) error {
	const nodes = 3
	ports, err := freePorts(2 * nodes) // first those for clients, then those for routes between the nodes
	if err != nil {
		return err
	}
	var routes, urls []string
	for i := range nodes {
		routes = append(routes, fmt.Sprintf("nats://127.0.0.1:%d", ports[nodes+i]))
		urls = append(urls, fmt.Sprintf("nats://127.0.0.1:%d", ports[i]))
	}
	for i := range nodes {
		name := fmt.Sprintf("j%d", i+1)
		config := filepath.Join(dir, name+".conf")
		// Without sync_interval always, a response may not be on any disk yet.
		text := fmt.Sprintf("server_name: %s\nlisten: \"127.0.0.1:%d\"\njetstream { store_dir: %q, sync_interval: always }\n"+
			"cluster { name: compared, listen: \"127.0.0.1:%d\", routes: [%s] }\n",
			name, ports[i], filepath.Join(dir, name), ports[nodes+i], strings.Join(routes, ", "))
		if err := os.WriteFile(config, []byte(text), 0o644); err != nil {
			return fmt.Errorf("write configuration: %w", err)
		}
		if err := s.run(name, dir, program{file: binary, stop: syscall.SIGTERM, args: []string{"--config", config}}); err != nil {
			return err
		}
	}
	s.connect = func(ctx context.Context, node int) (Conn, error) {
		return s.connectNATS(ctx, urls[node], nats.DontRandomize(), nats.NoReconnect())
	}
	all := strings.Join(urls, ",")
	s.failover = failover{
		connect: func(ctx context.Context) (Conn, error) {
			c, err := s.connectNATS(ctx, all, nats.MaxReconnects(-1))
			return retryingNATS{c}, err
		},
		leader: func(ctx context.Context) (int, error) { return s.natsLeader(ctx, all) },
	}
	return nil
}

// connectNATS connects, and creates the bucket if it is missing.
func (s *System) connectNATS(ctx context.Context, urls string, options ...nats.Option) (c natsConn, err error) {
	client, err := nats.Connect(urls, options...)
	if err != nil {
		return c, fmt.Errorf("connect to NATS: %w", err)
	}
	stream, err := jetstream.New(client, jetstream.WithPublishAsyncMaxPending(math.MaxInt)) // the callers limit what is in flight
	if err != nil {
		client.Close()
		return c, fmt.Errorf("open JetStream: %w", err)
	}
	bucket, err := stream.KeyValue(ctx, natsBucket)
	if errors.Is(err, jetstream.ErrBucketNotFound) {
		bucket, err = stream.CreateKeyValue(ctx, jetstream.KeyValueConfig{
			Bucket: natsBucket, Replicas: 3, History: 1, Storage: jetstream.FileStorage, TTL: s.ttl,
		})
	}
	if err != nil {
		client.Close()
		return c, fmt.Errorf("open bucket: %w", err)
	}
	return natsConn{client, stream, bucket}, nil
}

type natsConn struct {
	client *nats.Conn
	stream jetstream.JetStream
	bucket jetstream.KeyValue
}

func (c natsConn) Close() { c.client.Close() }

// Create expects the revision 0, which means that the key must be new. The bucket's own Create would read the key
// after a refusal, and drop what it has read, so that a replay would take three requests instead of two.
func (c natsConn) Create(ctx context.Context, key string, value []byte) ([]byte, bool, error) {
	_, err := c.bucket.Update(ctx, key, value, 0)
	switch {
	case err == nil:
		return value, true, nil
	case !errors.Is(err, jetstream.ErrKeyRevisionMismatch):
		return nil, false, fmt.Errorf("create key: %w", err)
	}
	entry, err := c.bucket.Get(ctx, key)
	if err != nil {
		return nil, false, fmt.Errorf("get key: %w", err)
	}
	return entry.Value(), false, nil
}

// CreateAll sends all keys before it waits for any. nats.go has no faster call in which each key succeeds or fails by itself.
func (c natsConn) CreateAll(ctx context.Context, keys []string, values [][]byte) (err error) {
	acks := make([]jetstream.PubAckFuture, len(keys))
	for i, key := range keys {
		if acks[i], err = c.stream.PublishAsync("$KV."+natsBucket+"."+key, values[i], jetstream.WithExpectLastSequencePerSubject(0)); err != nil {
			return fmt.Errorf("publish key: %w", err)
		}
	}
	for _, ack := range acks {
		select {
		case <-ack.Ok():
		case refusal := <-ack.Err():
			err = fmt.Errorf("create key: %w", refusal)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return err
}

// retryingNATS is the connection for failover. The bucket's own Create gives up after two retries.
// This one publishes to the bucket's stream directly, and retries until a leader accepts the key.
// Expecting the sequence number 0 means that the key must be new.
type retryingNATS struct{ natsConn }

func (c retryingNATS) Create(ctx context.Context, key string, value []byte) ([]byte, bool, error) {
	m := &nats.Msg{Subject: "$KV." + natsBucket + "." + key, Data: value}
	if _, err := c.stream.PublishMsg(ctx, m, jetstream.WithExpectLastSequencePerSubject(0), jetstream.WithRetryAttempts(math.MaxInt)); err != nil {
		return nil, false, fmt.Errorf("create key: %w", err)
	}
	return value, true, nil
}

// natsLeader returns the index of the leader of the bucket's stream. It returns an error
// if another node lags behind, since there would be no quorum without the leader.
func (s *System) natsLeader(ctx context.Context, urls string) (int, error) {
	c, err := s.connectNATS(ctx, urls)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	stream, err := c.stream.Stream(ctx, "KV_"+natsBucket)
	if err != nil {
		return 0, fmt.Errorf("find the stream of the bucket: %w", err)
	}
	cluster := stream.CachedInfo().Cluster
	if cluster == nil || cluster.Leader == "" {
		return 0, errors.New("no node of NATS leads")
	}
	for _, r := range cluster.Replicas {
		if !r.Current || r.Offline {
			return 0, fmt.Errorf("%s is behind", r.Name)
		}
	}
	var leader int
	if _, err := fmt.Sscanf(cluster.Leader, "j%d", &leader); err != nil {
		return 0, fmt.Errorf("%q leads: %w", cluster.Leader, err)
	}
	return leader - 1, nil // j1 is node 0
}
