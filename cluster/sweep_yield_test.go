package cluster

import (
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft-wal/fs"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/virtual"
)

// The test's own goroutine stands for a request: it is runnable throughout the sweep, and notes how many entries pass it.
func TestASweepWithoutPausesLetsRequestsRun(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, func(cfg *Config) { cfg.logOptions.FS = slowSyncs{fs.New(), new(atomic.Int64)} }) // syncs take no time
		node := c.nodes[0]
		var callers sync.WaitGroup
		for n := range 20 * sweepLimit {
			callers.Go(func() { c.begin(0, claimOf(fmt.Sprint(n), "a", time.Minute, fsm.OnLapse_RETRY), 0, fsm.Code_GRANTED) })
		}
		callers.Wait()
		c.skews[0].Add(int64(time.Minute + 2*urgentBacklog))
		if err := node.waiters.awaitEntry(t.Context(), node.state.Applied()+1); err != nil {
			t.Fatal(err)
		}
		var most uint64
		for turns, seen := 0, node.state.Applied(); node.state.Meta().Claimed > 0; turns++ {
			if turns == 100_000_000 { // virtual time stands still meanwhile
				t.Fatal("the sweep pauses")
			}
			runtime.Gosched()
			applied := node.state.Applied()
			most, seen = max(most, applied-seen), applied
		}
		if most > 3 {
			t.Errorf("%d entries were swept while a request could run", most)
		}
	})
}
