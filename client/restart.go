package client

import (
	"context"
	"net/http"
	"os"
	"time"
)

// This file notices that a node has restarted, so that calls need not avoid it for up to longestAvoid.
// While calls avoid a node, it gets a GET /readyz in the background:
//
//	  0 s   the connection is refused or broken: the node is down
//	180 s   503: it has started, and is loading its keys
//	186 s   200: calls use it again
//
// A call cannot do the probe's job. A loading node passes a create on to the leader at once, and so
// looks well, but it lets reads wait.
//
// A node that was never seen down keeps its pause, since it may be ready and still let calls hang.

// watchForRestart begins a probe of n, unless one has begun within probeTimeout.
func (c *Client) watchForRestart(n *node) {
	last := n.restartProbedAt.Load()
	if len(c.nodes) > 1 && time.Since(*last) >= probeTimeout && n.restartProbedAt.CompareAndSwap(last, new(time.Now())) {
		go n.probeForRestart(c.engine.Context)
	}
}

func (n *node) probeForRestart(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, n.base+"/readyz", http.NoBody) // a user's transport may read the body
	if err != nil {
		return
	}
	resp, err := n.http.Do(req)
	if err != nil {
		if ctx.Err() == nil && !os.IsTimeout(err) {
			n.wasDown.Store(true)
		}
		return
	}
	resp.Body.Close()
	if resp.StatusCode < 500 && n.wasDown.Swap(false) { // a proxy that hides /readyz sends a 4xx
		n.outage.End()
	}
}
