// This file runs Redis for the comparison: one server, and SET with NX.

package peers

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strconv"
	"syscall"

	"github.com/redis/go-redis/v9"
)

func findRedis(ctx context.Context, t Tools) (string, error) {
	return t.findOrInstall(ctx, "redis-server", func() (string, error) { return exec.LookPath("redis-server") })
}

// startRedis starts a single Redis. Like onced, it syncs its log before it responds.
func startRedis(_ context.Context, s *System, binary, dir string) error {
	ports, err := freePorts(1)
	if err != nil {
		return err
	}
	if err := s.run("redis", dir, program{file: binary, stop: syscall.SIGTERM, args: []string{
		"--bind", "127.0.0.1", "--port", strconv.Itoa(ports[0]), "--dir", dir,
		"--appendonly", "yes", "--appendfsync", "always", "--save", "",
	}}); err != nil {
		return err
	}
	addr := fmt.Sprintf("127.0.0.1:%d", ports[0])
	s.connect = func(context.Context, int) (Conn, error) {
		return redisConn{redis.NewClient(&redis.Options{Addr: addr, PoolSize: poolSize, ContextTimeoutEnabled: true})}, nil
	}
	return nil
}

type redisConn struct{ client *redis.Client }

func (c redisConn) Close() { _ = c.client.Close() } // no operation is in flight

// Create implements Conn. SET with NX stores the value only if the key has none. With GET it
// returns the value that the key had, or null.
func (c redisConn) Create(ctx context.Context, key string, value []byte) ([]byte, bool, error) {
	kept, err := c.client.SetArgs(ctx, key, value, redis.SetArgs{Mode: "NX", Get: true}).Bytes()
	switch {
	case errors.Is(err, redis.Nil):
		return value, true, nil
	case err != nil:
		return nil, false, fmt.Errorf("set key: %w", err)
	}
	return kept, false, nil
}
