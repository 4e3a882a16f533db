// Package dnscache remembers the addresses of host names, so that a name server that fails does not
// stop connections to hosts that have not moved.
package dnscache

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// Cache looks names up, and keeps the last addresses of each. Every call asks the name server, so a
// host that moves is found at once. The last addresses are used if the look-up fails or is slow:
//
//	   0 ms  a dial asks for db.example, and the name server is silent
//	 250 ms  the dial uses the last address; the look-up goes on in the background
//	 300 ms  another dial uses the last address at once, as that look-up is already late
//	5000 ms  the response comes, and replaces the last address
//
// The dial waits only 10 ms if the last address was found in the last 15 s, or if the last look-up
// failed. A name that was never found has no last address: its callers wait for the look-up.
//
// The zero Cache is ready for use. It keeps every name, so give it only those of a configuration.
type Cache struct {
	// Wait is how long a look-up may take before the last addresses are used. Default 250 ms.
	Wait time.Duration
	// Lookup returns the addresses of a name. Default: the system's resolver.
	Lookup func(ctx context.Context, host string) ([]string, error)
	// Unproven is for connections that do not authenticate the server. A stale address may then lead
	// to a stranger. So a prompt response "no such host" drops the addresses at once.
	Unproven bool
	// Patient gives every look-up the whole Wait, never only 10 ms. A "no such host" that takes 30 ms
	// then stops the dial, but a silent name server costs 250 ms for each look-up.
	Patient bool

	mu    sync.Mutex
	names map[string]*name
}

// name is what a Cache knows of one host name.
type name struct {
	addrs        []string      // of the last look-up that found some
	foundAt      time.Time     // when that was
	err          error         // of the last look-up
	missingSince time.Time     // since when look-ups say that there is no such name; zero if they do not
	startedAt    time.Time     // of the last look-up
	done         chan struct{} // closed when the look-up in flight ends; nil if there is none
}

const (
	defaultWait = 250 * time.Millisecond
	// freshWait applies if the addresses are younger than freshFor, or the last look-up failed.
	freshWait, freshFor = 10 * time.Millisecond, 15 * time.Second
	// refreshAfter is the least time from one look-up to the next one that Refresh begins.
	refreshAfter = 5 * time.Second
	// lookupTimeout bounds a look-up, which no caller can cancel.
	lookupTimeout = 15 * time.Second
	// keepMissing is how long addresses are kept after the response "no such host". They are not
	// dropped at once, because with search domains a lost packet can cause that response too.
	keepMissing = time.Minute
	// A response is prompt if it comes within promptWithin. A lost packet delays it at least that long.
	promptWithin = time.Second
	// nextAddrAfter is how long a dial waits for one address before it also tries the next.
	nextAddrAfter = 250 * time.Millisecond
)

// LookupHost returns the addresses of host, like net.Resolver.LookupHost.
func (c *Cache) LookupHost(ctx context.Context, host string) ([]string, error) {
	if _, err := netip.ParseAddr(host); err == nil || host == "" {
		return []string{host}, nil
	}
	c.mu.Lock()
	n := c.startLocked(host)
	done := n.done
	var late <-chan time.Time
	if len(n.addrs) > 0 {
		wait := cmp.Or(c.Wait, defaultWait)
		if !c.Patient && (time.Since(n.foundAt) < freshFor || n.err != nil) {
			wait = min(wait, freshWait)
		}
		late = time.After(wait - time.Since(n.startedAt))
	}
	c.mu.Unlock()
	select {
	case <-done:
	case <-late:
	case <-ctx.Done():
		return nil, &net.DNSError{UnwrapErr: ctx.Err(), Err: "no answer from the name server in time", Name: host, IsTimeout: true}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(n.addrs) == 0 {
		return nil, n.err
	}
	return slices.Clone(n.addrs), nil
}

// Refresh keeps the addresses of host fresh: it looks a known name up again in the background, at
// most every 5 s. Call it for each request on a connection that stays open. If that connection
// breaks, the next dial then waits 10 ms for a silent name server, not 250 ms.
func (c *Cache) Refresh(host string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := c.names[host]; n != nil && time.Since(n.startedAt) >= refreshAfter {
		c.startLocked(host)
	}
}

// startLocked begins a look-up of host, unless one is in flight.
func (c *Cache) startLocked(host string) *name {
	if c.names == nil {
		c.names = map[string]*name{}
	}
	n := cmp.Or(c.names[host], new(name))
	c.names[host] = n
	if n.done == nil {
		n.startedAt, n.done = time.Now(), make(chan struct{})
		go c.lookUp(host, n)
	}
	return n
}

func (c *Cache) lookUp(host string, n *name) {
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	lookup := c.Lookup
	if lookup == nil {
		lookup = askSystem
	}
	addrs, err := lookup(ctx, host)
	if err == nil && len(addrs) == 0 {
		err = &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch dns, isDNS := errors.AsType[*net.DNSError](err); {
	case err == nil:
		n.addrs, n.foundAt, n.missingSince = addrs, time.Now(), time.Time{}
	case !isDNS || !dns.IsNotFound: // the name server failed: keep the addresses
		n.missingSince = time.Time{}
	case c.Unproven && time.Since(n.startedAt) < promptWithin: // here and below, the response is "no such host"
		n.addrs = nil
	case n.missingSince.IsZero():
		n.missingSince = time.Now()
	case time.Since(n.missingSince) >= keepMissing:
		n.addrs = nil
	}
	close(n.done)
	n.err, n.done = err, nil
}

// askSystem asks the system's resolver, and returns "no such host" only if no name server has failed.
//
// With search domains, Go asks for db.svc.cluster.local and then for db, and reports the error for db.
// While the cluster's name server is down, these get SERVFAIL and "no such host". StrictErrors
// reports the first. It is only the second try, as it also fails names that a later domain has.
func askSystem(ctx context.Context, host string) ([]string, error) {
	addrs, err := net.DefaultResolver.LookupHost(ctx, host)
	if dns, ok := errors.AsType[*net.DNSError](err); ok && dns.IsNotFound {
		strict := net.Resolver{StrictErrors: true, PreferGo: net.DefaultResolver.PreferGo, Dial: net.DefaultResolver.Dial}
		return strict.LookupHost(ctx, host)
	}
	return addrs, err
}

// DialFunc opens a connection, like net.Dialer.DialContext.
type DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

// Dialer returns a function that looks a host up in c, and gives its addresses to dial. It tries the
// next address when one fails or is slow, and returns the first connection, or the first error.
func (c *Cache) Dialer(dial DialFunc) DialFunc {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		host, port, err := net.SplitHostPort(addr)
		if err != nil {
			return dial(ctx, network, addr) // it reports the error
		}
		addrs, err := c.LookupHost(ctx, host)
		if err != nil {
			return nil, &net.OpError{Op: "dial", Net: network, Err: err}
		}
		return dialAny(ctx, addrs, func(ctx context.Context, ip string) (net.Conn, error) {
			return dial(ctx, network, net.JoinHostPort(ip, port))
		})
	}
}

// dialAny dials the addresses in their order, and begins the next after a failure or after
// nextAddrAfter. The first connection wins, and later ones are closed.
func dialAny(ctx context.Context, addrs []string, dial func(context.Context, string) (net.Conn, error)) (net.Conn, error) {
	if len(addrs) == 1 {
		return dial(ctx, addrs[0])
	}
	type result struct {
		conn net.Conn
		err  error
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results, returned := make(chan result), make(chan struct{})
	defer close(returned)
	var firstErr error
	for started, failed := 0, 0; failed < len(addrs); {
		var next <-chan time.Time
		if started < len(addrs) {
			go func(addr string) {
				conn, err := dial(ctx, addr)
				select {
				case results <- result{conn, err}:
				case <-returned:
					if err == nil {
						_ = conn.Close()
					}
				}
			}(addrs[started])
			started, next = started+1, time.After(nextAddrAfter)
		}
		select {
		case r := <-results:
			if r.err == nil {
				return r.conn, nil
			}
			failed, firstErr = failed+1, cmp.Or(firstErr, r.err)
		case <-next:
		}
	}
	return nil, firstErr
}
