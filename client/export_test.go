package client

import (
	"context"
	"net"
	"slices"
	"time"

	"github.com/onced/onced/internal/tests/virtual"
)

// AvoidFor is avoidFor.
const AvoidFor = avoidFor

// SetClock replaces the clock of c. Call it before the first call, or between two.
func (c *Client) SetClock(now func() time.Time) { c.now = now }

// EndWith ends the background work of c with ctx. Call it before the first call.
func (c *Client) EndWith(ctx context.Context) { c.engine.Context = ctx }

// In virtual time, clients connect over the in-memory network.
func init() {
	dialTCP := dialNode
	dialNode = func(ctx context.Context, network, addr string) (net.Conn, error) {
		if virtual.Active() {
			return virtual.DialContext(ctx, network, addr)
		}
		return dialTCP(ctx, network, addr)
	}
}

// ServeExamples sends the requests of the examples to addr. They name the nodes of scripts/cluster.
func ServeExamples(addr func() string) {
	dial := dialNode
	dialNode = func(ctx context.Context, network, to string) (net.Conn, error) {
		if slices.Contains([]string{"127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003"}, to) {
			to = addr()
		}
		return dial(ctx, network, to)
	}
}

// BeginAtFirstNode makes the next call begin at the first of the nodes that work.
func (c *Client) BeginAtFirstNode() {
	c.chooser.mu.Lock()
	defer c.chooser.mu.Unlock()
	c.chooser.next = 1<<64 - 1
}

// NeverPause makes a call end where it would pause before another try.
func (c *Client) NeverPause() { c.jitter = func() float64 { return 1e9 } }

// Overlap makes every create count as one that overlaps another.
func (c *Client) Overlap() { c.creating.Add(1) }

// Offers returns how many nodes get batches, and whether all do.
func (c *Client) Offers() (offered int, all bool) {
	for _, n := range c.nodes {
		if n.batcher.isOffered() {
			offered++
		}
	}
	return offered, offered == len(c.nodes)
}
