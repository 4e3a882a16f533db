package peer

import (
	"context"
	"net"
	"time"

	"github.com/onced/onced/internal/dnscache"
)

// A node caches the IP addresses of its peers' host names. An election must not depend on a name
// server, which may have been lost with the leader's host. An outdated address does no harm, because
// each connection begins by checking who responds.
const (
	// lookupWait is how long a dial waits for the name server before it uses the last address.
	lookupWait = 10 * time.Millisecond
	// refreshInterval is how often all nodes' names are looked up. Followers do not dial each
	// other until the leader is lost, and would not learn otherwise that one has moved.
	refreshInterval = 5 * time.Second
)

// overTCP returns the defaults of Config.Dial and Config.resolve. Both look host names up in names.
func overTCP(names *dnscache.Cache) (func(context.Context, string) (net.Conn, error), func(context.Context, string) ([]string, error)) {
	dialer := names.Dialer(new(net.Dialer).DialContext)
	dial := func(ctx context.Context, addr string) (net.Conn, error) { return dialer(ctx, "tcp", addr) }
	resolve := func(ctx context.Context, addr string) ([]string, error) {
		host, port, err := net.SplitHostPort(addr)
		if err != nil {
			return nil, err
		}
		addrs, err := names.LookupHost(ctx, host)
		for i, ip := range addrs {
			addrs[i] = net.JoinHostPort(ip, port)
		}
		return addrs, err
	}
	return dial, resolve
}

// refreshNames looks up the names of the other nodes, until the transport closes.
func (t *Transport) refreshNames() {
	for t.ctx.Err() == nil {
		self := t.localState()
		for _, n := range self.roster.Nodes {
			if n.ID != self.id {
				ctx, cancel := context.WithTimeout(t.ctx, lookupWait) // the look-up goes on after that
				_, _ = t.cfg.resolve(ctx, n.Addr)
				cancel()
			}
		}
		sleep(t.ctx, refreshInterval)
	}
}
