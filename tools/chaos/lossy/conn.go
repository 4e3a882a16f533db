package lossy

import (
	"context"
	"net"
	"sync"
)

// clientConn is a client's connection to a proxy. The kill of the node closes it, except between keep and
// release: then it closes at the release. So a kill takes no response that the tally has counted as
// received, and it does not end a silence before the client's timeout does.
type clientConn struct {
	*net.TCPConn
	mu           sync.Mutex
	kept, closed bool
}

// keep reports false if the connection is closed already.
func (c *clientConn) keep() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.kept = c.kept || !c.closed
	return c.kept
}

func (c *clientConn) release() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.kept = false; c.closed {
		_ = c.TCPConn.Close()
	}
}

func (c *clientConn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed = true; c.kept {
		return nil
	}
	return c.TCPConn.Close()
}

// clientListener accepts TCP connections as clientConns.
type clientListener struct{ net.Listener }

func (l clientListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &clientConn{TCPConn: c.(*net.TCPConn)}, nil
}

// connKey finds the clientConn in a request's context.
type connKey struct{}

func withConn(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, c)
}

func dial(ctx context.Context, network, addr string) (net.Conn, error) {
	c, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return nodeConn{c}, nil
}

// nodeConn leaves it to Read to report a broken connection. A node refuses a body that is too large
// without reading it, and net/http could otherwise report the failed write instead of that 413.
type nodeConn struct{ net.Conn }

func (c nodeConn) Write(b []byte) (int, error) {
	_, _ = c.Conn.Write(b)
	return len(b), nil
}
