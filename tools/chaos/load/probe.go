package load

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"

	"github.com/onced/onced/tools/chaos/history"
)

// probeEvery is the time between two writes of FirstWrite, and so the precision of its result.
const probeEvery = 10 * time.Millisecond

// FirstWrite sends new keys to the nodes in turn until one is acknowledged, and returns when that was.
//
// The scripts cannot show when writes are available again. A node replays responses without a
// leader, and a client whose call is at a paused node sends nothing until its timeout.
func (l *Load) FirstWrite(ctx context.Context, nodes []Node) (history.Nano, error) {
	acknowledged := make(chan history.Nano, 1) // holds the first
	var inFlight sync.WaitGroup
	defer inFlight.Wait()
	tick := time.NewTicker(probeEvery)
	defer tick.Stop()
	for i := 0; ; i++ {
		inFlight.Go(func() {
			s := l.newResourceScript(ctx, l.cfg.Scripts)
			c := s.callAt(nodes[i%len(nodes)], s.create(s.data, "a", ""))
			if c.Answer == nil || c.Answer.Status != http.StatusCreated {
				return
			}
			select {
			case acknowledged <- c.End:
			default:
			}
			l.rememberResource(c.Answer.Resource, s.key)
			l.rememberScript(s)
		})
		select {
		case at := <-acknowledged:
			return at, nil
		case <-ctx.Done():
			return 0, fmt.Errorf("wait for a write to be acknowledged: %w", ctx.Err())
		case <-tick.C:
		}
	}
}

// newResourceScript returns a script with a new key, and data without a unique value.
func (l *Load) newResourceScript(ctx context.Context, client int) *script {
	n := l.keysUsed.Add(1)
	s := &script{
		Load: l, ctx: ctx, chance: &dice{rand: rand.New(rand.NewPCG(l.cfg.Seed, n))}, client: client,
		key: keyName(n), kind: history.Create, ttl: l.cfg.TTL,
	}
	const variant, noEmail = "a", ""
	s.data = s.newData(noEmail, variant)
	return s
}
