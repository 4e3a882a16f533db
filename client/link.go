package client

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/onced/onced/internal/holder"
	"github.com/onced/onced/internal/link"
	"github.com/onced/onced/internal/protocol"
)

// This file lets the creates for a node share one connection, a link (package link). The creates of
// 64 callers then take a few writes instead of 64 HTTP requests.
//
//	a create overlaps another   its HTTP request has link.OfferHeader
//	its 201 has the header too  a link is opened in the background; no call waits for that
//	later creates               use the link, unless they are too long for it (32 KiB)
//	a fault, or a new token     the link closes after the creates in flight, and all begins again
//
// So only a node that has just accepted the token, and offers a link, is asked for an upgrade. A
// load balancer or a program's test server sees nothing but creates.

const (
	createPath = "/create"
	// linkIdle is how long a link stays unused before it closes, at least. It may take twice as long,
	// which is still less than protocol.IdleTimeout: a node must not close a link while a create is sent.
	linkIdle = 15 * time.Second
	// linkOpenTimeout limits an upgrade. After one that failed, the next waits for linkRetryPause.
	linkOpenTimeout, linkRetryPause = 5 * time.Second, 30 * time.Second
	// linkSilence is how long a link may deliver nothing while callers cancel their creates.
	linkSilence = time.Second
)

// nodeLink is a link from the moment that it is offered.
type nodeLink struct {
	token  string                      // the node checks it for each create
	retire context.CancelFunc          // ends keepLink
	open   atomic.Pointer[link.Client] // nil until it is open
	host   string                      // the node's name; set before open
	used   atomic.Bool                 // since keepLink last looked
	// cancelledAt is the time of the first cancellation since the last response, or nil.
	cancelledAt atomic.Pointer[time.Time]
}

// sendOnLink sends a create over n's link. It returns nil, nil if nothing was sent.
func (c *Client) sendOnLink(ctx context.Context, n *node, q *request, token string) (*nodeResponse, *Error) {
	l := n.link.Load()
	if l == nil || l.open.Load() == nil {
		return nil, nil
	}
	open := l.open.Load()
	if l.token != token || open.Retired() {
		n.retireLink(l)
		return nil, nil
	}
	l.used.Store(true)
	n.addresses.Refresh(l.host)
	received, err := open.Do(ctx, link.Request{Failover: len(c.nodes) > 1, Body: q.body})
	if errors.Is(err, link.ErrUnsent) {
		return nil, nil
	}
	if err != nil {
		if !c.onlyCancelled(ctx, l) { // a firewall may have dropped this connection
			n.retireLink(l)
		}
		return nil, transportError(ctx, cmp.Or(context.Cause(ctx), err))
	}
	n.heard()
	l.cancelledAt.Store(nil)
	q.cutOff = received.CutOff
	var header http.Header
	if replayed, retryAfter, _ := strings.Cut(received.Headers, "\n"); replayed != "" || retryAfter != "" { // as in api/link.go
		header = http.Header{protocol.ReplayedHeader: {replayed}, "Retry-After": {retryAfter}}
	}
	response, failed := c.responseOf(received.Status, header, received.Body)
	// The address may lead to several nodes, so a new connection may do better. But handshakes would add to an overload.
	if received.Status == http.StatusServiceUnavailable && !failed.isOverload() {
		n.retireLink(l)
	}
	return response, failed
}

// onlyCancelled reports whether a create on l has failed only because its caller left, as when a browser
// disconnects. But a cancellation may also be the caller's own timeout on a dead link. We assume that
// if it gives a cause and no other create needs the link, or if cancellations go on for linkSilence.
func (c *Client) onlyCancelled(ctx context.Context, l *nodeLink) bool {
	cause := context.Cause(ctx)
	if ctx.Err() != context.Canceled || cause == errHangs || cause != context.Canceled && c.creating.Load() == 1 {
		return false
	}
	l.cancelledAt.CompareAndSwap(nil, new(time.Now()))
	first := l.cancelledAt.Load()
	return first == nil || time.Since(*first) < linkSilence
}

// acceptLinkOffer begins to open a link to n, unless another call has.
func (c *Client) acceptLinkOffer(n *node, token string) {
	ctx, retire := context.WithCancel(context.Background())
	if l := (&nodeLink{token: token, retire: retire}); n.link.CompareAndSwap(nil, l) {
		go c.keepLink(ctx, n, l)
	} else {
		retire()
	}
}

// keepLink opens l, and keeps it until it is idle or retired.
func (c *Client) keepLink(ctx context.Context, n *node, l *nodeLink) {
	defer n.retireLink(l)
	open := c.openLink(ctx, n, l)
	if open == nil {
		holder.Sleep(ctx, linkRetryPause) // l stays in n.link, so that no other is opened
		return
	}
	defer open.Retire()
	l.open.Store(open)
	for holder.Sleep(ctx, c.linkIdle) {
		if !l.used.Swap(false) {
			return
		}
	}
}

// openLink returns nil if that fails. The reason does not matter, as creates work without a link.
func (c *Client) openLink(ctx context.Context, n *node, l *nodeLink) *link.Client {
	ctx, cancel := context.WithTimeout(ctx, linkOpenTimeout)
	defer cancel() // it does not close an upgraded connection
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, n.base+createPath, nil)
	if err != nil {
		return nil
	}
	l.host = req.URL.Hostname()
	req.Header.Set("Content-Type", "application/json")
	if l.token != "" {
		req.Header.Set("Authorization", "Bearer "+l.token)
	}
	open, err := link.Upgrade(req, n.http.Do)
	if err != nil {
		return nil
	}
	if open.Ping(ctx) != nil {
		open.Close()
		return nil
	}
	return open
}

// retireLink keeps later creates off l, which may be nil.
func (n *node) retireLink(l *nodeLink) {
	if l != nil {
		n.link.CompareAndSwap(l, nil)
		l.retire()
	}
}
