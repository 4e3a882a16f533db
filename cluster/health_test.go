package cluster

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/virtual"
)

// slowVotes is a platform on which a write of term and vote takes two seconds, once slow is set.
type slowVotes struct {
	Platform
	StableStore
	slow *atomic.Bool
}

func (p slowVotes) Stable() (_ StableStore, err error) {
	p.StableStore, err = p.Platform.Stable()
	return p, err
}

func (p slowVotes) SetAll(values map[string][]byte) error {
	if p.slow.Load() {
		time.Sleep(2 * time.Second)
	}
	return p.StableStore.SetAll(values)
}

// The leader is lost, and so many others that the quorum needs the vote of n2.
func TestACandidateWaitsForASlowVoter(t *testing.T) {
	t.Parallel()
	for _, voters := range []int{3, 4, 5} {
		virtual.Run(t, fmt.Sprint(voters), func(t *testing.T) {
			var slow atomic.Bool
			c := startCluster(t, voters, func(cfg *Config) {
				if cfg.NodeID == "n2" {
					cfg.Platform = slowVotes{Platform: cfg.withDefaults().Platform, slow: &slow}
				}
			})
			c.transferTo(voters - 1)
			c.agree()
			slow.Store(true)
			defer slow.Store(false)
			for i := voters/2 + 1; i < voters; i++ {
				c.stop(i)
			}
			for limit := within(t, 2*time.Minute); c.nodes[0].Barrier(limit) != nil; time.Sleep(100 * time.Millisecond) {
				if limit.Err() != nil {
					t.Fatal("a quorum runs, and has committed nothing for two minutes")
				}
			}
			if got := c.nodes[0].raft.ReloadableConfig().ElectionTimeout; got != TimeoutsOf("lan").Election {
				t.Errorf("after the election, the timeout of n1 is still %v", got)
			}
		})
	}
}

func TestALateVoteCountsOnlyIfItIsExplained(t *testing.T) {
	const ms = time.Millisecond
	for _, tc := range []struct {
		name       string
		votes      []time.Duration
		sync, want time.Duration
	}{
		{"one pause", []time.Duration{4000 * ms}, 2 * ms, 8 * ms},
		{"two pauses with a prompt vote between them", []time.Duration{4000 * ms, 5 * ms, 4000 * ms}, 0, 5 * ms},
		{"a slow disk", []time.Duration{1000 * ms}, 500 * ms, 1000 * ms},
		{"late twice in a row", []time.Duration{900 * ms, 4000 * ms}, 0, 900 * ms},
		{"beyond the limit", []time.Duration{time.Minute}, time.Minute, 5000 * ms},
	} {
		var v voteTimes
		for _, took := range tc.votes {
			v.note("n2", took, tc.sync)
		}
		if v.expected != tc.want {
			t.Errorf("%s: a candidate waits %v for a vote, want %v", tc.name, v.expected, tc.want)
		}
	}
}
