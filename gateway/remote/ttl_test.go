package remote

import (
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
)

func TestTheTTLOfTheNodesIsKnownAtOnceAndFollowsARestart(t *testing.T) {
	eachTransport(t, func(t *testing.T, via transport) {
		nodes := startNodes(t, 3, via, func(m *testNode) { m.api.TTL = 96 * time.Hour })
		c := connect(t, nodes, nil)
		if ttl, err := c.TTL(t.Context()); err != nil || ttl != 96*time.Hour {
			t.Fatalf("the TTL is %v, %v", ttl, err)
		}
		restart := func(m *testNode, ttl time.Duration) {
			m.kill()
			m.api.TTL = ttl
			m.start()
			m.awaitReady()
		}
		await := func(want time.Duration) {
			eventually.True(t, "the TTL "+want.String(), func() bool {
				ttl, _ := c.TTL(t.Context())
				return ttl == want
			})
		}
		restart(nodes[2], 240*time.Hour)
		await(240 * time.Hour)
		for _, m := range nodes {
			restart(m, time.Hour)
		}
		await(time.Hour)
	})
}
