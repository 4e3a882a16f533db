package client

import (
	"context"
	"net"
	"slices"
	"time"
)

// AvoidFor is avoidFor.
const AvoidFor = avoidFor

// SetClock replaces the clock of c. Call it before the first call, or between two.
func (c *Client) SetClock(now func() time.Time) { c.now = now }

// EndWith ends the background work of c with ctx. Call it before the first call.
func (c *Client) EndWith(ctx context.Context) { c.engine.Context = ctx }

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
func (c *Client) BeginAtFirstNode() { c.next.Store(1<<64 - 1) }
