// The simulated hosts talk over connections that behave like TCP: dial connects to a port, and each
// end of the connection is a pipe. A rule of the network can delay or cut the link between two
// hosts (network.go). Of the fate that the network draws for a message, only the delay applies
// here: TCP repeats what is lost.

package simulation

import (
	"context"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"
)

var (
	errRefused error = syscall.ECONNREFUSED
	errReset   error = syscall.ECONNRESET
)

// port is the address at which a process listens for its peers. It receives connections and raft's
// messages.
type port struct {
	net      *network
	host     string // the listening host
	addr     string
	incoming chan net.Conn
	closed   chan struct{}
	once     sync.Once
	dead     <-chan struct{} // closed when the process dies

	mu   sync.Mutex
	raft *raftTransport // nil until raft has started
}

var _ net.Listener = (*port)(nil)

// listen opens a port. It takes over the port of a process that has died.
func (n *network) listen(host, addr string, dead <-chan struct{}) *port {
	p := &port{net: n, host: host, addr: addr, dead: dead, incoming: make(chan net.Conn), closed: make(chan struct{})}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.ports[addr] = p
	return p
}

// Accept returns the next connection.
func (p *port) Accept() (net.Conn, error) {
	select {
	case c := <-p.incoming:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

// Close ends Accept.
func (p *port) Close() error {
	p.once.Do(func() {
		close(p.closed)
		p.net.mu.Lock()
		defer p.net.mu.Unlock()
		if p.net.ports[p.addr] == p {
			delete(p.net.ports, p.addr)
		}
	})
	return nil
}

// Addr returns the listening address.
func (p *port) Addr() net.Addr { return address(p.addr) }

type address string

func (address) Network() string  { return "simulated" }
func (a address) String() string { return string(a) }

// dial connects from a process on host to addr. dead is closed when that process dies.
func (n *network) dial(ctx context.Context, host, addr string, dead <-chan struct{}) (net.Conn, error) {
	to := hostOf(addr)
	if p := n.port(addr); p != nil { // it may have taken the address of another host
		to = p.host
	}
	for {
		cut, changed := n.isCut(host, to)
		cutBack, _ := n.isCut(to, host)
		if !cut && !cutBack {
			break
		}
		select { // TCP repeats its first packet until the cut ends
		case <-changed:
		case <-dead:
			return nil, errReset
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	time.Sleep(n.fate(host, to).delay + n.latency(to, host)) // TCP's handshake
	listener := n.port(addr)
	if isClosed(dead) {
		return nil, errReset // the dialling process has died
	}
	if listener == nil {
		return nil, errRefused
	}
	time.Sleep(n.latency(host, to) + n.latency(to, host)) // as long as that of TLS would take
	if isClosed(dead) {
		return nil, errReset
	}
	near, far := n.pipe(host, listener.host)
	near.dialled = listener
	if n.isClosing(host, to) { // a fault: the connection is accepted, and closed at once
		_ = far.Close()
		return near, nil
	}
	select {
	case listener.incoming <- far:
		return near, nil
	case <-listener.closed:
	case <-dead:
	case <-ctx.Done():
		near.kill()
		return nil, ctx.Err()
	}
	near.kill()
	return nil, errRefused
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// pipe is one end of a connection. What is written at one end arrives at the other, in
// order and with a delay. While the link is cut, it waits.
type pipe struct {
	net           *network
	local, remote string // the hosts of this end and of the far end
	far           *pipe
	serial        uint64 // sorts the pipes, so that every run resets them in the same order
	accepted      bool   // true at the listener's end
	dialled       *port  // the listener, at the other end

	mu        sync.Mutex
	received  []segment     // what the far end has written
	wake      chan struct{} // signals a change of received, closed or deadline
	closed    bool          // by this end
	farClosed bool          // by the far end; data that was sent before can still be read
	broken    bool          // reset, such as by the death of a process
	deadline  time.Time     // for reads
}

// segment is the data of one Write.
type segment struct {
	data []byte
	at   time.Time // when it arrives
}

// pipe makes a connection. near is the end on the host from, which has dialled.
func (n *network) pipe(from, to string) (near, far *pipe) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.serial += 2
	near = &pipe{net: n, remote: to, local: from, serial: n.serial, wake: make(chan struct{}, 1)}
	far = &pipe{net: n, remote: from, local: to, serial: n.serial + 1, accepted: true, wake: make(chan struct{}, 1)}
	near.far, far.far = far, near
	n.conns[near], n.conns[far] = struct{}{}, struct{}{}
	return near, far
}

func (c *pipe) signal() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// Read implements net.Conn.
func (c *pipe) Read(b []byte) (int, error) {
	for {
		wait, changed, err := c.readable()
		if err != nil {
			return 0, err
		}
		if wait == 0 {
			if n := c.take(b); n > 0 {
				return n, nil
			}
			continue
		}
		timer := time.NewTimer(wait)
		select {
		case <-c.wake:
		case <-changed:
		case <-timer.C:
		}
		timer.Stop()
	}
}

// readable returns how long to wait before looking again: 0 if there is something to read. changed
// is closed when a link is cut or healed.
func (c *pipe) readable() (wait time.Duration, changed <-chan struct{}, err error) {
	// isCut would also count an effect of the fault. A reader that merely waits is no proof of one,
	// so it looks the rule up itself. Write does the counting.
	cutBy, changed := c.net.findRule(c.remote, c.local, (*rule).cuts)
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	wait = time.Hour
	if !c.deadline.IsZero() {
		if !now.Before(c.deadline) {
			return 0, nil, os.ErrDeadlineExceeded
		}
		wait = c.deadline.Sub(now)
	}
	switch {
	case c.closed:
		return 0, nil, net.ErrClosed
	case c.broken:
		return 0, nil, errReset
	case cutBy != nil:
		return wait, changed, nil
	case len(c.received) > 0:
		return min(wait, max(0, c.received[0].at.Sub(now))), changed, nil
	case c.farClosed:
		return 0, nil, io.EOF
	}
	return wait, changed, nil
}

// take moves data of the first segment into b, and returns how many bytes.
func (c *pipe) take(b []byte) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.received) == 0 {
		return 0
	}
	s := &c.received[0]
	n := copy(b, s.data)
	if s.data = s.data[n:]; len(s.data) == 0 {
		c.received = c.received[1:]
	}
	return n
}

// Write implements net.Conn. It never blocks: data that cannot pass is kept, as in TCP's
// buffers.
func (c *pipe) Write(b []byte) (int, error) {
	c.mu.Lock()
	closed, broken := c.closed, c.broken
	c.mu.Unlock()
	switch {
	case closed:
		return 0, net.ErrClosed
	case broken:
		return 0, errReset
	}
	c.net.isCut(c.local, c.remote) // only to count that the cut had an effect
	at := time.Now().Add(c.net.fate(c.local, c.remote).delay)
	far := c.far
	far.mu.Lock()
	if last := len(far.received) - 1; last >= 0 && far.received[last].at.After(at) {
		at = far.received[last].at // no segment overtakes another
	}
	far.received = append(far.received, segment{slices.Clone(b), at})
	far.mu.Unlock()
	far.signal()
	return len(b), nil
}

// Close implements net.Conn.
func (c *pipe) Close() error {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.signal()
	c.far.mu.Lock()
	c.far.farClosed = true
	c.far.mu.Unlock()
	c.far.signal()
	c.forget()
	return nil
}

func (c *pipe) forget() {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	delete(c.net.conns, c)
}

// kill breaks the connection at both ends.
func (c *pipe) kill() {
	for _, end := range []*pipe{c, c.far} {
		end.mu.Lock()
		end.broken = true
		end.mu.Unlock()
		end.signal()
		end.forget()
	}
}

// LocalAddr implements net.Conn.
func (c *pipe) LocalAddr() net.Addr { return address(c.local + ":0") }

// RemoteAddr implements net.Conn.
func (c *pipe) RemoteAddr() net.Addr { return remote{address(c.remote + ":0"), c.dialled} }

// remote is the address of the far end. At the end that has dialled, it also has the port that was reached.
type remote struct {
	address
	port *port
}

// SetDeadline implements net.Conn. Writes never block, so only reads have a deadline.
func (c *pipe) SetDeadline(t time.Time) error { return c.SetReadDeadline(t) }

// SetReadDeadline implements net.Conn.
func (c *pipe) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	c.deadline = t
	c.mu.Unlock()
	c.signal()
	return nil
}

// SetWriteDeadline implements net.Conn.
func (c *pipe) SetWriteDeadline(time.Time) error { return nil }
