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

// SetLinkIdle replaces linkIdle. Call it before the first call.
func (c *Client) SetLinkIdle(d time.Duration) { c.linkIdle = d }

// Links returns how many nodes have offered a link that is not retired, and whether all have an open one.
func (c *Client) Links() (offered int, allOpen bool) {
	allOpen = true
	for _, n := range c.nodes {
		l := n.link.Load()
		if l != nil {
			offered++
		}
		allOpen = allOpen && l != nil && l.open.Load() != nil && !l.open.Load().Retired()
	}
	return offered, allOpen
}
