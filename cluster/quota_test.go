package cluster

import (
	"crypto/rand"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestAFullStoreTakesNoNewKeysAndGoesOnWithTheOthers(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		most := int64(0)
		c := startCluster(t, 1, func(cfg *Config) { cfg.MaxStore = most })
		claim := func(key string) *fsm.Command { return claimOf(key, "", time.Minute, fsm.OnLapse_RETRY) }
		held := c.begin(0, claim("held"), 0, fsm.Code_GRANTED)
		c.complete(0, "done", c.begin(0, claim("done"), 0, fsm.Code_GRANTED).Record.Fence, "done")
		c.stop(0)
		most = 1
		c.start(0)
		c.awaitReady()
		if _, err := c.nodes[0].Begin(t.Context(), claim("new"), 0); !errors.Is(err, ErrFull) {
			t.Errorf("a new key: %v", err)
		}
		c.begin(0, claim("held"), 0, fsm.Code_IN_FLIGHT)
		c.complete(0, "held", held.Record.Fence, "done")
		c.begin(0, claim("held"), 0, fsm.Code_REPLAY)
		c.begin(0, claim("done"), 0, fsm.Code_REPLAY)
	})
}

func TestAFullStoreTakesNewKeysOnceItsKeysHaveExpired(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		most := int64(0)
		c := startCluster(t, 1, func(cfg *Config) { cfg.MaxStore = most })
		c.storeRandom(0, 20, 100<<10)
		most = 1 << 20
		c.restart(0) // the keys are in files now
		c.awaitReady()
		begin := func() error {
			_, err := c.nodes[0].Begin(t.Context(), claimOf("new", "", time.Minute, fsm.OnLapse_RETRY), 0)
			return err
		}
		if err := begin(); !errors.Is(err, ErrFull) {
			t.Fatalf("a new key: %v", err)
		}
		c.skews[0].Store(int64(25 * time.Hour))
		eventually.True(t, "a new key to be accepted", func() bool { return begin() == nil })
	})
}

func TestMaxStoreAlsoBoundsTheLog(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, func(cfg *Config) { cfg.MaxStore = 8 * minTrim })
		n, body := c.nodes[0], make([]byte, 900<<10)
		rand.Read(body)
		for i := range 60 { // 53 MiB, in 120 entries
			key := fmt.Sprint("k", i)
			c.complete(0, key, c.begin(0, claimOf(key, "", time.Hour, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED).Record.Fence, string(body))
			if i%20 == 19 { // it has grown by minTrim
				eventually.True(t, "a snapshot", func() bool {
					snapshots, _ := n.state.List()
					return len(snapshots) > 0 && snapshots[0].Index+40 > n.raft.LastIndex()
				})
			}
		}
		eventually.True(t, "the oldest entries to go", func() bool {
			first, _ := n.storage.logs.FirstIndex()
			return first > 30 && n.raft.ReloadableConfig().TrailingLogs == n.cfg.TrailingLogs
		})
	})
}

func TestTrimmingNeverEmptiesTheLog(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, nil)
		c.read(0, "k")
		n := c.nodes[0]
		q := &quota{process: n.process, raft: n.raft, logs: n.storage.logs}
		q.trimmedBytes = -defaultTrim // it has grown by that much before the first call
		q.trimLog()
		if first, _ := n.storage.logs.FirstIndex(); first != n.raft.LastIndex() {
			t.Errorf("the log begins with entry %d, want %d", first, n.raft.LastIndex())
		}
	})
}

func TestRoomForACopyEndsATenthOverTheLimitOrWithTheDisk(t *testing.T) {
	for _, tt := range []struct {
		store, limit, free int64 // MiB
		want               bool
	}{{1099, 1000, 700, true}, {1100, 1000, 700, false}, {1000, 1000, 400, true}, {1000, 0, 384, false}, {0, 0, 50, true}} {
		n := &Node{process: &process{cfg: Config{MaxStore: tt.limit << 20}}, quota: new(quota)}
		n.quota.storeBytes.Store(tt.store << 20)
		n.quota.diskFree.Store(new(tt.free << 20))
		if n.HasRoomForCopy() != tt.want {
			t.Errorf("%+v: got %t", tt, !tt.want)
		}
	}
}
