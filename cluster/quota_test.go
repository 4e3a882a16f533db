package cluster

import (
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/cluster/status"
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
		n.quota.trimmedBytes = -minTrim // it has grown by that much before the first call
		n.quota.trimLog()
		if first, _ := n.storage.logs.FirstIndex(); first != n.raft.LastIndex() {
			t.Errorf("the log begins with entry %d, want %d", first, n.raft.LastIndex())
		}
	})
}

func TestHeadroomEndsATenthOverTheLimitOrWithTheDisk(t *testing.T) {
	for _, tt := range []struct {
		store, limit, free, want int64 // MiB
		err                      error
	}{
		{store: 1000, limit: 1000, free: 700, want: 100},
		{store: 1099, limit: 1000, free: 700, want: 1},
		{store: 1100, limit: 1000, free: 700, err: ErrOverLimit},
		{store: 1000, limit: 1000, free: 400, want: 16},
		{store: 1500, limit: 1000, free: 380, err: ErrDiskLow}, // a higher limit would not help
		{store: 1000, free: 384, err: ErrDiskLow},
		{store: 0, free: 50, want: 50},
	} {
		got, err := headroomOf("n1", status.Condition{StoreBytes: tt.store << 20, StoreLimit: tt.limit << 20, DiskFree: new(tt.free << 20)})
		if got != tt.want<<20 || !errors.Is(err, tt.err) {
			t.Errorf("%+v: %d MiB, %v", tt, got>>20, err)
		}
	}
}

func TestACopyWaitsForItsTurnOnlyBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &Node{allowance: allowance{turn: make(chan struct{}, 1)}}
		n.allowance.turn <- struct{}{}
		if err := n.ReserveCopy(1); !errors.Is(err, ErrCopiesWait) {
			t.Errorf("got %v", err)
		}
	})
}

// smallDisk is a data directory on a disk with this much free space.
type smallDisk struct {
	realPlatform
	free *atomic.Int64
}

func (d smallDisk) DiskFree() *int64 { return new(d.free.Load()) }

func TestTheNodeWithTheLeastHeadroomLimitsCopiesAtAll(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		free := new(atomic.Int64)
		c := startCluster(t, 3, func(cfg *Config) {
			if cfg.NodeID == "n3" {
				cfg.Platform = smallDisk{onDisk(cfg.DataDir), free}
			}
		})
		n := c.nodes[0]
		eventually.True(t, "n1 to refuse a copy because of n3", func() bool {
			err := n.ReserveCopy(1 << 50)
			return errors.Is(err, ErrDiskLow) && strings.Contains(err.Error(), "n3")
		})
		free.Store(60 << 20)
		eventually.True(t, "a sixth of n3's headroom", func() bool {
			share, _ := n.shareOfHeadroom()
			return share > 9<<20 && share <= 10<<20
		})
		eventually.True(t, "a copy that uses the allowance up", func() bool { return n.ReserveCopy(1<<50) == nil })
		free.Store(0)
		c.stop(2) // a node that is down limits nothing
		if until := n.allowance.until; n.ReserveCopy(1) != nil || time.Now().Before(until) {
			t.Error("the next copy was refused, or did not wait for the next allowance")
		}
	})
}
