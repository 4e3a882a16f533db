package virtual

import (
	"context"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/onced/onced/internal/tests/loopback"
)

// The in-memory network has a single host, which has every name. Only the port of an address
// counts. All tests of a process share the ports.
var (
	portsUsed atomic.Int64
	listeners sync.Map // of *listener, by port
	host      = net.IPv4(127, 0, 0, 1)
)

func newAddr() *net.TCPAddr {
	return &net.TCPAddr{IP: host, Port: 10_000 + int(portsUsed.Add(1)%55_000)}
}

func parseAddr(addr string) (*net.TCPAddr, error) {
	_, digits, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	port, err := strconv.Atoi(digits)
	return &net.TCPAddr{IP: host, Port: port}, err
}

// Addr returns a free address. It refuses connections until Listen is called with it.
func Addr(t testing.TB) string {
	if !Active() {
		return loopback.FreeFor(t, 1)[0]
	}
	return newAddr().String()
}

// Listen is net.Listen for TCP. The address is from Addr, or has port 0.
func Listen(addr string) (net.Listener, error) {
	if !Active() {
		return net.Listen("tcp", addr)
	}
	at, err := parseAddr(addr)
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Err: err}
	}
	if at.Port == 0 {
		at = newAddr()
	}
	l := &listener{addr: at, backlog: make(chan net.Conn, 4096)}
	if _, taken := listeners.LoadOrStore(at.Port, l); taken {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Addr: at, Err: syscall.EADDRINUSE}
	}
	return l, nil
}

// Dial connects to an address of Listen.
func Dial(ctx context.Context, addr string) (net.Conn, error) { return DialContext(ctx, "tcp", addr) }

// DialContext is Dial in the form that http.Transport and httppool.Pool take.
func DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if !Active() {
		return new(net.Dialer).DialContext(ctx, network, addr)
	}
	at, err := parseAddr(addr)
	if err == nil {
		err = ctx.Err()
	}
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	near, far := newConnection(&net.TCPAddr{IP: host, Port: 1 + int(dials.Add(1)%65_535)}, at)
	if l, ok := listeners.Load(at.Port); !ok || !l.(*listener).enqueue(far) {
		return nil, &net.OpError{Op: "dial", Net: network, Addr: at, Err: syscall.ECONNREFUSED}
	}
	return near, nil
}

// dials numbers the local ports of connections, by which a server can tell them apart.
var dials atomic.Int64

type listener struct {
	addr    *net.TCPAddr
	backlog chan net.Conn

	mu     sync.Mutex
	closed bool
}

// enqueue passes c to Accept. It returns false if the listener is closed, or its backlog is full.
func (l *listener) enqueue(c net.Conn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed || len(l.backlog) == cap(l.backlog) {
		return false
	}
	l.backlog <- c
	return true
}

func (l *listener) Addr() net.Addr { return l.addr }

func (l *listener) Accept() (net.Conn, error) {
	if c, open := <-l.backlog; open {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (l *listener) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.closed {
		l.closed = true
		listeners.Delete(l.addr.Port)
		close(l.backlog)
		for c := range l.backlog {
			c.Close()
		}
	}
	return nil
}
