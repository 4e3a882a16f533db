// Package httpserver has what the servers of the API and the gateway have in common: listeners, the limits
// on connections and requests, and the access and audit logs.
package httpserver

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/shed"
)

// MaxHeader is the size limit for the head of a request, in bytes. net/http allows a little more.
const MaxHeader = 16 << 10

// Listener returns l for clients, with TLS if secure is not nil. At most limit connections are open
// at once. Further clients wait until one is closed. Otherwise connections could use up the open
// files that the process may have, and the store needs some.
func Listener(l net.Listener, limit int, secure SecurePort) net.Listener {
	return NodeListener(l, limit, secure, func() bool { return false })
}

// NodeListener is Listener for a port of a node. overloaded reports whether the node is overloaded (package shed).
func NodeListener(l net.Listener, limit int, secure SecurePort, overloaded func() bool) net.Listener {
	return &limitListener{
		Listener: l, secure: secure, open: make(chan struct{}, limit), closed: make(chan struct{}),
		accepts: shed.NewTurns(acceptsPerRound), handshakes: shed.NewTurns(handshakesPerRound), overloaded: overloaded,
	}
}

const (
	// New connections take turns, so that a flood of them, with their handshakes, does not delay Raft. But they
	// must come in faster than their requests are served. Otherwise the line grows in the kernel's accept queue, where
	// the node cannot see it: it then refuses nothing, and serves only callers that have timed out.
	acceptsPerRound = 2 * shed.RequestsPerRound
	// In an overload, handshakes take turns too. Each costs as much as several requests, so they would delay the open
	// connections, whose callers then open more. At other times they must not: beside an import, a round takes
	// 10 to 20 ms, so only 50 to 100 a second would pass.
	handshakesPerRound = 1
)

// limitListener is like netutil.LimitListener, but its connections keep the method CloseWrite.
// net/http needs that to end a response while the client still sends, or the client could lose the
// response. httputil.ReverseProxy needs it to half-close an upgraded connection.
type limitListener struct {
	net.Listener
	secure    SecurePort
	open      chan struct{} // has an element for each open connection
	closed    chan struct{}
	closeOnce sync.Once

	accepts, handshakes *shed.Turns
	overloaded          func() bool
}

// Accept waits until there are fewer connections than the limit, and for the next one.
func (l *limitListener) Accept() (net.Conn, error) {
	select {
	case l.open <- struct{}{}:
	case <-l.closed:
		return nil, net.ErrClosed
	}
	c, err := l.Listener.Accept()
	if err != nil {
		<-l.open
		return nil, err
	}
	l.accepts.Await()
	tcp, ok := c.(*net.TCPConn)
	if ok {
		c = &limitedConn{tcp, client{tcp: tcp, out: tcp}, sync.OnceFunc(func() { <-l.open })}
	} else {
		<-l.open // an in-memory connection is no open file
	}
	if l.secure == nil {
		return c, nil
	}
	secure := &secureConn{Conn: l.secure(c)}
	secure.client = client{tcp: tcp, out: secure.Conn}
	secure.handshakeOnce = sync.OnceValue(func() error { // it comes later, as a slow client must not hold up others
		if l.overloaded() {
			l.handshakes.Await()
		}
		return secure.handshake()
	})
	return secure, nil
}

func (l *limitListener) Close() error {
	l.closeOnce.Do(func() { close(l.closed) })
	return l.Listener.Close()
}

type limitedConn struct {
	*net.TCPConn
	client client
	ended  func() // frees its place in limitListener.open
}

func (c *limitedConn) Write(b []byte) (int, error) { return c.client.write(b) }

func (c *limitedConn) Close() error {
	defer c.ended()
	return c.TCPConn.Close()
}

// SecurePort adds TLS to a connection. While a cluster migrates to TLS, its ports also accept plain
// text, and the client chooses.
type SecurePort func(net.Conn) *cert.Conn

const (
	handshakeTimeout = 5 * time.Second
	// closeTimeout is how long a client may take for the last bytes before its connection is
	// closed.
	closeTimeout = time.Second
)

// secureConn is a connection whose handshake begins when net/http first uses it. As it has the
// method ConnectionState, net/http sets Request.TLS, even for plain text: then HandshakeComplete is
// false.
type secureConn struct {
	*cert.Conn
	client        client
	handshakeOnce func() error // runs handshake at the first call, and always returns its result
}

// handshake runs the TLS handshake. If the port only accepts TLS, and the client speaks plain text,
// it tells the client to use https.
func (c *secureConn) handshake() error {
	if stateOf(c.client.tcp).closed && firstByte(c.client.tcp) == cert.RecordHandshake { // this client can never finish it
		return io.EOF
	}
	_ = c.SetDeadline(time.Now().Add(handshakeTimeout))
	err := c.Handshake()
	if errors.Is(err, cert.ErrPlain) {
		_ = c.SetDeadline(time.Now().Add(closeTimeout))
		_, _ = c.Write(protocol.BadRequest.With("this port speaks TLS: use https://").Whole())
		_, _ = io.CopyN(io.Discard, c.Conn, 64<<10) // closing it with unread bytes would reset the connection, and lose the response
	}
	_ = c.SetDeadline(time.Time{})
	return err
}

// ConnectionState returns the state of TLS, or the zero value for plain text. net/http calls it
// before it reads, on a goroutine that serves only this connection.
func (c *secureConn) ConnectionState() tls.ConnectionState {
	_ = c.handshakeOnce() // Read handles the error
	return c.Conn.ConnectionState()
}

// Read reads from the client. If the handshake has failed, it returns io.EOF. After that, net/http
// closes the connection without a response.
func (c *secureConn) Read(b []byte) (int, error) {
	if c.handshakeOnce() != nil {
		return 0, io.EOF
	}
	return c.Conn.Read(b)
}

func (c *secureConn) Write(b []byte) (int, error) { return c.client.write(b) }

// Close tells a client that speaks TLS that it has got everything, and closes the connection. If
// the client does not read, that takes up to closeTimeout.
func (c *secureConn) Close() error {
	cut := time.AfterFunc(closeTimeout, func() { _ = c.Conn.Close() })
	defer cut.Stop()
	_ = c.CloseWrite()
	return c.Conn.Close()
}
