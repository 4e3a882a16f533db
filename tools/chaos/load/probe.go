package load

import (
	"context"
	"fmt"
	"math/rand/v2"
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
			if c := l.createAt(ctx, nodes[i%len(nodes)]); c.OK() {
				select {
				case acknowledged <- c.End:
				default:
				}
			}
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

// newKeyEvery is the time between two creates of SendNewKeys.
const newKeyEvery = 50 * time.Millisecond

// SendNewKeys sends new keys to one node at a steady rate, whether it responds or not, until stop is
// called. stop waits for the calls in flight.
func (l *Load) SendNewKeys(ctx context.Context, node Node) (stop func()) {
	stopped := make(chan struct{})
	var sending sync.WaitGroup
	sending.Go(func() {
		for tick := time.Tick(newKeyEvery); ; {
			sending.Go(func() { l.createAt(ctx, node) })
			select {
			case <-tick:
			case <-stopped:
				return
			}
		}
	})
	return func() {
		close(stopped)
		sending.Wait()
	}
}

// createAt sends a new key to a node, once. If it is acknowledged, it may be read back at the end.
func (l *Load) createAt(ctx context.Context, node Node) *history.Call {
	s := l.newResourceScript(ctx, l.cfg.Scripts)
	c := s.callAt(node, s.create(s.data, "a", ""))
	if c.OK() {
		l.rememberResource(c.Response.Resource, s.key)
		l.rememberScript(s)
	}
	return c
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
