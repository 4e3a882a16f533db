package client

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/onced/onced/internal/holder"
)

// This file tells a node that hangs from one that is slow. A short timeout cannot do that: on a slow
// cluster it would send every request twice.
//
// A call may take long, but a running node responds to GET /livez at once. So a node hangs if another
// node, which is probed later, responds sooner:
//
//	  0 ms   a call goes to n1
//	200 ms   nothing has come from n1: probe it
//	600 ms   still nothing: probe n2 and n3
//	601 ms   n2 responds, so n1 hangs, and all its calls fail over
//
// If the network or this process is slow, all probes are slow alike. Then n1 responds first, and
// keeps its calls.

const (
	probeAfter   = 200 * time.Millisecond // of silence
	headStart    = 400 * time.Millisecond // of the silent node's probe
	probeTimeout = 2 * time.Second        // for all probes of one check
)

var errHangs = errors.New("it hangs: other nodes respond to /livez, and it does not")

// watch calls giveUp if n hangs before ctx ends.
func (c *Client) watch(ctx context.Context, n *node, giveUp context.CancelCauseFunc) {
	for !c.hangs(n) {
		if !holder.Sleep(ctx, probeAfter/2) {
			return
		}
	}
	giveUp(errHangs)
}

// hangs reports whether n hangs. All calls at n share one check, so a node that is only slow gets at
// most five probes a second.
func (c *Client) hangs(n *node) bool {
	n.checking <- struct{}{}
	defer func() { <-n.checking }()
	if n.heardSince(time.Now().Add(-probeAfter)) {
		return false
	}
	if time.Since(n.checkedAt) >= probeAfter {
		n.hung = c.check(n)
		n.checkedAt = time.Now()
	}
	return n.hung
}

// check probes n, and after headStart the other nodes. It reports whether one of those responded first.
func (c *Client) check(n *node) bool {
	began := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	go func() {
		c.probe(ctx, n) // a refused connection ends the check too: a node that shuts down finishes its calls
		cancel()
	}()
	if !holder.Sleep(ctx, headStart) {
		return false
	}
	responded := make(chan struct{}, len(c.nodes))
	for _, other := range c.nodes {
		go func() {
			if other != n && c.probe(ctx, other) {
				responded <- struct{}{}
			}
		}()
	}
	select {
	case <-responded:
		return !n.heardSince(began) // a node that has responded to some call is only busy
	case <-ctx.Done():
		return false
	}
}

// probe reports whether n responds, with any status.
func (c *Client) probe(ctx context.Context, n *node) bool {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, n.base+"/livez", http.NoBody)
	if err != nil {
		return false
	}
	resp, err := n.http.Do(req)
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	n.heard()
	_, _ = c.read(resp) // so that the connection can be reused
	return true
}

func (n *node) heard() { n.heardAt.Store(new(time.Now())) }

func (n *node) heardSince(t time.Time) bool {
	at := n.heardAt.Load()
	return at != nil && at.After(t)
}
