package cluster

import (
	"crypto/rand"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft-wal/fs"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestTheStatusNamesTheNodesThatAreOverloaded(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var delay atomic.Int64
		c := startCluster(t, 3, func(cfg *Config) {
			withLatency(cfg)
			cfg.RequestTimeout, cfg.logOptions.FS = 10*time.Second, slowSyncs{fs.New(), &delay}
		})
		wantOverloaded := func(want ...bool) {
			t.Helper()
			status, err := c.nodes[0].Status(t.Context())
			var got []bool
			for _, n := range status.Nodes {
				got = append(got, n.Overloaded)
			}
			if !slices.Equal(got, want) {
				t.Errorf("the nodes are overloaded: %v, want %v (%v)", got, want, err)
			}
		}
		document := make([]byte, 100_000)
		rand.Read(document)
		s := &surge{testCluster: c, response: fsm.NewResponse(201, nil, document)}
		wantOverloaded(false, false, false)

		delay.Store(int64(250 * time.Millisecond))
		s.arrive(50, 8)
		wantOverloaded(true, true, true)

		delay.Store(0)
		s.callers.Wait()
		time.Sleep(10 * time.Second) // an overload ends 5 s after its last refusal
		wantOverloaded(false, false, false)
	})
}
