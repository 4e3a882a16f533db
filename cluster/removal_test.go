package cluster

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/virtual"
)

// thinNetwork writes 128 KiB a second to the address in narrow.
type thinNetwork struct {
	virtualNetwork
	narrow *atomic.Value
}

func (n thinNetwork) Dial() func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := virtual.Dial(ctx, addr)
		if err != nil || n.narrow.Load() != addr {
			return conn, err
		}
		return thinConn{conn}, nil
	}
}

type thinConn struct{ net.Conn }

func (c thinConn) Write(b []byte) (int, error) {
	time.Sleep(time.Duration(len(b)) * time.Second / (128 << 10))
	return c.Conn.Write(b)
}

// n3 has just returned, and needs a snapshot that takes half a minute. n2 is removed, as for a damaged store.
func TestNoRemovalWhileTheQuorumLacksTheLog(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var narrow atomic.Value
		c := startCluster(t, 3, func(cfg *Config) {
			cfg.Platform = thinNetwork{virtualNetwork{directory{cfg.DataDir}}, &narrow}
			cfg.SnapshotEntries, cfg.TrailingLogs, cfg.SnapshotInterval = 4, 1, time.Second
		})
		c.transferTo(0)
		c.stop(2)
		for k := range 8 {
			key, body := fmt.Sprint("large", k), make([]byte, 512<<10)
			rand.Read(body)
			c.complete(0, key, c.begin(0, claimOf(key, "", time.Hour, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED).Record.Fence, string(body))
		}
		time.Sleep(10 * time.Second)
		narrow.Store(c.peers[2].Addr)
		c.start(2)
		time.Sleep(2 * time.Second)
		c.read(0, "k")
		removal := make(chan error, 1)
		go func() { removal <- c.nodes[0].RemoveNode(t.Context(), "n2") }()
		time.Sleep(100 * time.Millisecond)
		began := time.Now()
		c.begin(0, claimOf("new", "", time.Hour, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED)
		if took := time.Since(began); took > 5*time.Second {
			t.Errorf("the removal was not refused, and nothing was committed for %v. Its result: %v", took.Round(time.Second), <-removal)
			return
		}
		if err := <-removal; !errors.Is(err, ErrConflict) || !strings.Contains(err.Error(), "n3 has not caught up: keep n2 running") {
			t.Errorf("the removal: %v", err)
		}
		c.awaitReady()
		if err := c.nodes[0].RemoveNode(t.Context(), "n2"); err != nil {
			t.Fatal(err)
		}
		c.stop(1)
	})
}

// n3 applies nothing while it loads its keys, but it has the log, so the cluster commits without n2.
func TestANodeThatLoadsItsKeysHoldsUpNoRemoval(t *testing.T) {
	t.Parallel()
	for _, n2 := range []string{"lost", "running"} {
		virtual.Run(t, n2, func(t *testing.T) {
			var loaded chan struct{}
			c := withSlowNode(t, &loaded)
			c.transferTo(0)
			c.stop(2)
			loaded = make(chan struct{})
			defer close(loaded)
			c.start(2)
			if n2 == "lost" {
				c.stop(1)
			}
			c.read(0, "k")
			if err := c.nodes[0].RemoveNode(t.Context(), "n2"); err != nil {
				t.Fatalf("n2 is %s, and n3 loads its keys: %v", n2, err)
			}
			c.stop(1)
			c.begin(0, claimOf("new", "", time.Hour, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED)
		})
	}
}
