package cert

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
)

// ErrPlain is what Handshake returns for plain text on a port that only takes TLS. The caller can
// still write a response, which is sent in plain text.
var ErrPlain = errors.New("the connection is in plain text, and this port speaks TLS")

// Conn is a connection over TLS or, while a running cluster changes to TLS, in plain text. An
// accepted connection looks at the first byte that arrives, to see which one it is: call Handshake
// first, and do not read or write until it has returned.
type Conn struct {
	peekable // the connection below TLS

	keeper *Keeper
	port   string // "api", "gateway" or "peer", for metrics and the log
	config *tls.Config
	secure atomic.Pointer[tls.Conn] // nil for plain text
}

// peekable is a connection whose first byte can be looked at before it is read.
type peekable struct {
	net.Conn
	in *bufio.Reader
}

func (c peekable) Read(b []byte) (int, error) { return c.in.Read(b) }

// ClientConn wraps a connection that a client has made. port is "api" or "gateway".
func (k *Keeper) ClientConn(port string, c net.Conn) *Conn {
	return &Conn{peekable: peekable{c, bufio.NewReaderSize(c, 64)}, keeper: k, port: port, config: k.clients.Load()}
}

// PeerConn wraps a connection between this node and another one.
func (k *Keeper) PeerConn(c net.Conn) *Conn {
	return &Conn{peekable: peekable{c, bufio.NewReader(c)}, keeper: k, port: "peer", config: k.nodes}
}

// RecordHandshake is the first byte of a TLS connection (RFC 8446, section 5.1).
const RecordHandshake = 22

// Handshake looks at the first byte to see whether the client uses TLS. If so, it does the TLS
// handshake. It has no timeout of its own: set a deadline on the connection first.
func (c *Conn) Handshake() error {
	first, err := c.in.Peek(1)
	if err != nil {
		return err
	}
	if first[0] == RecordHandshake {
		secure := tls.Server(c.peekable, c.config)
		c.secure.Store(secure)
		err := secure.Handshake()
		c.keeper.reportDistrust(c, err)
		return err
	}
	if !c.keeper.cfg.Migration {
		return ErrPlain
	}
	c.keeper.metrics.plain.WithLabelValues(c.port).Inc()
	return nil
}

// reportDistrust counts a client that does not trust this node's certificate, and logs it at most
// once a minute. Such a client ends the handshake with an alert, which crypto/tls returns as a
// "remote error". In TLS 1.3, OpenSSL sends that alert unencrypted, so crypto/tls fails to decrypt it,
// and reports a bad MAC. err is the result of any handshake, and may be nil.
func (k *Keeper) reportDistrust(c *Conn, err error) {
	alert, ok := errors.AsType[*net.OpError](err)
	if !ok {
		return
	}
	encrypted := alert.Op == "remote error" && strings.Contains(alert.Error(), "certificate")
	unencrypted := alert.Op == "local error" && strings.Contains(alert.Error(), "bad record MAC")
	if !encrypted && !unencrypted {
		return
	}
	k.metrics.refused.WithLabelValues(c.port).Inc()
	if k.distrustLog.Allow("distrust") {
		k.cfg.Log.Warn("a client rejects this node's certificate: give the client the current output of `onced cert ca`", "client", c.RemoteAddr().String(), "port", c.port, "error", alert.Err)
	}
}

func (c *Conn) Read(b []byte) (int, error) {
	if secure := c.secure.Load(); secure != nil {
		return secure.Read(b)
	}
	return c.peekable.Read(b)
}

func (c *Conn) Write(b []byte) (int, error) {
	if secure := c.secure.Load(); secure != nil {
		return secure.Write(b)
	}
	return c.Conn.Write(b)
}

// CloseWrite tells the client that it has received everything: it ends TLS or, in plain text, this
// half of the TCP connection. Close does not call it, as it waits if the client reads nothing.
func (c *Conn) CloseWrite() error {
	if secure := c.secure.Load(); secure != nil {
		return secure.CloseWrite()
	}
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

// ConnectionState returns the state of TLS, or the zero value for plain text.
func (c *Conn) ConnectionState() tls.ConnectionState {
	if secure := c.secure.Load(); secure != nil {
		return secure.ConnectionState()
	}
	return tls.ConnectionState{}
}

// DialPeer connects to another node over TLS. dial makes the TCP connection. While a running
// cluster changes to TLS (Config.Migration), the other node may still lack it. Then it hangs up,
// and DialPeer dials again and uses plain text.
func (k *Keeper) DialPeer(ctx context.Context, dial func(context.Context) (net.Conn, error)) (*Conn, error) {
	raw, err := dial(ctx)
	if err != nil {
		return nil, err
	}
	secure := tls.Client(raw, k.nodes)
	if err = secure.HandshakeContext(ctx); err == nil {
		c := k.PeerConn(raw)
		c.secure.Store(secure)
		return c, nil
	}
	_ = raw.Close()
	speaksPlain := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.As(err, new(tls.RecordHeaderError))
	switch {
	case !speaksPlain:
		return nil, fmt.Errorf("TLS handshake: %w", err)
	case !k.cfg.Migration:
		return nil, fmt.Errorf("it closes TLS connections: was it started with --tls? (%w)", err)
	}
	if raw, err = dial(ctx); err != nil {
		return nil, err
	}
	k.metrics.plain.WithLabelValues("peer").Inc()
	return k.PeerConn(raw), nil
}

// CheckPeer returns an error if the certificate of the peer is not that of node id.
func (k *Keeper) CheckPeer(c *Conn, id string) error {
	secure := c.secure.Load()
	if secure == nil {
		return nil // plain text, while the cluster changes to TLS
	}
	if proven, _ := nodeOf(secure.ConnectionState().PeerCertificates[0]); proven != id {
		return fmt.Errorf("its certificate belongs to %s", printable(proven))
	}
	return nil
}
