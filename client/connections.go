package client

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/http/httptrace"
	"strings"
	"time"

	"github.com/onced/onced/internal/dnscache"
)

// This file opens and closes the connections to the nodes. Each node has a pool of its own, so that
// its connections can be replaced without disturbing those of the others.

// dialNode connects to an IP address. Tests replace it.
var dialNode = (&net.Dialer{KeepAlive: 15 * time.Second}).DialContext

// These remember each node's IP addresses, for when its name cannot be looked up. Docker gives the
// address of a removed container to the next one, which may belong to another cluster. Only TLS would
// notice that, so without TLS an address ends with its name.
var tlsAddresses, plainAddresses = &dnscache.Cache{}, &dnscache.Cache{Unproven: true, Patient: true}

// newNode returns the node with the URL base. Its requests follow no redirects: a write must not go
// to a server that we did not choose.
func newNode(base string, cfg *Config) *node {
	n := &node{base: base, addresses: plainAddresses, checking: make(chan struct{}, 1)}
	if strings.HasPrefix(base, "https:") {
		n.addresses = tlsAddresses
	}
	if cfg.HTTPClient != nil {
		n.http = *cfg.HTTPClient
	} else {
		n.http.Transport = &http.Transport{
			DialContext:         n.dial,
			TLSHandshakeTimeout: 5 * time.Second,
			TLSClientConfig:     &tls.Config{RootCAs: cfg.RootCAs},
			MaxIdleConnsPerHost: min(64, 192/len(cfg.Nodes)), // with all slots in use, under 1,024 files, not counting dials
			IdleConnTimeout:     90 * time.Second,
			ForceAttemptHTTP2:   true,
		}
	}
	n.http.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return n
}

func (n *node) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	return n.addresses.Dialer(dialNode)(ctx, network, addr)
}

// CloseIdleConnections closes the connections that are not in use. The client can still be used.
func (c *Client) CloseIdleConnections() {
	for _, n := range c.nodes {
		n.retireLink(n.link.Load())
		n.http.CloseIdleConnections()
	}
}

// reconnectAfterRefusal follows a 503 "unavailable" of n. Its address may be a TCP balancer's, where
// only a new connection leads to another node. The idle connections of an HTTPClient are not ours to
// close, so there each further try of q closes the connection that it has used.
func (c *Client) reconnectAfterRefusal(n *node, q *request) {
	if c.ownsConnections {
		n.http.CloseIdleConnections()
	} else {
		q.closes = true
	}
}

// watchDial sets q.dials, and returns a context whose request clears it if it gets a connection promptly.
func (c *Client) watchDial(ctx context.Context, q *request) context.Context {
	if !c.ownsConnections {
		return ctx
	}
	began := time.Now()
	q.dials = true
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn: func(httptrace.GotConnInfo) { q.dials = time.Since(began) >= shortestTry },
	})
}

// sparesDial reports whether a try that has timed out must close no idle connections, as that also cancels dials.
// With deadlines of 400 ms and handshakes of 600 ms, the second call needs the connection that the first began.
//
// Such a dial has no slot, and lasts 5 s at a hung node: 200 calls a second would hold 1,000 files. So every 128th is not spared.
func (c *Client) sparesDial(q *request) bool { return q.dials && c.sparedDials.Add(1)%128 != 0 }

// reconnectAfterSilence follows a try that has had no response since began. A NAT or firewall may have
// forgotten all idle connections, and trying 64 of them would take 64 timeouts. So a pool or link is
// only kept if it has delivered a response meanwhile.
func (c *Client) reconnectAfterSilence(began time.Time) {
	if !c.ownsConnections || time.Since(began) < shortestTry {
		return
	}
	for _, n := range c.nodes {
		if n.poolWorkedAt.Load() <= began.UnixNano() {
			n.http.CloseIdleConnections()
		}
		if !n.heardSince(began) {
			n.retireLink(n.link.Load())
		}
	}
}
