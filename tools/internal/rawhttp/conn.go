// Package rawhttp is an HTTP client that needs little CPU time, for load on the same machine
// as its servers. The caller builds requests by hand. Of a response, it parses only what tests check.
package rawhttp

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/onced/onced/internal/cert"
)

const (
	maxLine    = 4 << 10 // of a header line; also the size of the read buffer
	maxHeaders = 64
	MaxBody    = 4 << 20
	maxHeads   = 4 // status lines for one request: up to three 1xx, and the response
)

// ErrProtocol marks a response that is not HTTP/1.1 with a known length. Its connection is
// closed.
var ErrProtocol = errors.New("response is not usable HTTP/1.1")

// Response has the parts of an HTTP response that the load tool checks.
type Response struct {
	Status   int
	Replayed bool   // Idempotent-Replayed: true
	Body     []byte // valid until the connection's next exchange
	// RetryAfter is 0 unless that header has a number of seconds.
	RetryAfter time.Duration
}

// Conn is a client's persistent connection to one node. After an error, or a response with
// Connection: close, the next exchange connects again. If a dial fails, the next one goes to the
// next node, as with a load balancer. No request is ever sent twice.
//
// Only one goroutine may use it, but any may call Abort.
type Conn struct {
	addrs   []string
	at      int // index in addrs of the current node
	timeout time.Duration
	File    *cert.File // the cluster file, for TLS; nil for plain text

	reader *bufio.Reader
	body   []byte

	mu      sync.Mutex
	socket  net.Conn // nil unless connected
	aborted bool
}

// New returns a connection that is not open yet. It first tries addrs[first]. timeout bounds each
// exchange, including the connect and the TLS handshake.
func New(addrs []string, first int, timeout time.Duration) *Conn {
	return &Conn{
		addrs:   addrs,
		at:      first % len(addrs),
		timeout: timeout,
		reader:  bufio.NewReaderSize(nil, maxLine),
	}
}

// Exchange sends one request and reads the response. ctx only limits connecting: Abort
// interrupts the rest.
func (c *Conn) Exchange(ctx context.Context, request []byte) (Response, error) {
	deadline := time.Now().Add(c.timeout)
	socket, err := c.connected(ctx, deadline)
	if err != nil {
		return Response{}, err
	}
	if err := socket.SetDeadline(deadline); err != nil {
		c.HangUp()
		return Response{}, fmt.Errorf("set deadline: %w", err)
	}
	if _, err := socket.Write(request); err != nil {
		c.HangUp()
		return Response{}, fmt.Errorf("write request: %w", err)
	}
	a, closeAfter, err := c.read()
	if err != nil || closeAfter {
		c.HangUp()
	}
	if err != nil {
		return Response{}, fmt.Errorf("read response: %w", err)
	}
	return a, nil
}

// connected returns the open socket. If there is none it connects.
func (c *Conn) connected(ctx context.Context, deadline time.Time) (net.Conn, error) {
	if c.socket != nil {
		return c.socket, nil
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	socket, err := new(net.Dialer).DialContext(ctx, "tcp", c.addrs[c.at])
	if err != nil {
		c.at = (c.at + 1) % len(c.addrs)
		return nil, fmt.Errorf("dial: %w", err)
	}
	if c.File != nil {
		secure := tls.Client(socket, c.File.ClientConfig())
		if err := secure.HandshakeContext(ctx); err != nil {
			_ = socket.Close()
			return nil, fmt.Errorf("shake hands: %w", err)
		}
		socket = secure
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.aborted {
		_ = socket.Close() // nothing was sent on it
		return nil, net.ErrClosed
	}
	c.socket = socket
	c.reader.Reset(socket)
	return socket, nil
}

// HangUp closes the socket, if there is one.
func (c *Conn) HangUp() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.socket != nil {
		_ = c.socket.Close() // nobody needs it any more
		c.socket = nil
	}
}

// Abort makes the exchange in flight, and all later ones, fail. It does not interrupt a dial.
func (c *Conn) Abort() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.aborted = true
	if c.socket != nil {
		_ = c.socket.Close() // to interrupt the exchange
	}
}

// read reads one response. closeAfter reports whether the server closes the connection after it.
func (c *Conn) read() (a Response, closeAfter bool, err error) {
	for range maxHeads {
		h, err := c.readHead()
		if err != nil {
			return Response{}, false, err
		}
		if h.Status < 200 {
			continue // an interim response
		}
		if h.length < 0 {
			return Response{}, false, fmt.Errorf("%w: status %d without Content-Length", ErrProtocol, h.Status)
		}
		if cap(c.body) < h.length {
			c.body = make([]byte, h.length)
		}
		h.Body = c.body[:h.length]
		if _, err := io.ReadFull(c.reader, h.Body); err != nil {
			return Response{}, false, fmt.Errorf("read body of %d bytes: %w", h.length, err)
		}
		if extra := c.reader.Buffered(); extra > 0 {
			return Response{}, false, fmt.Errorf("%w: %d bytes after its end", ErrProtocol, extra)
		}
		return h.Response, h.closeAfter, nil
	}
	return Response{}, false, fmt.Errorf("%w: more than %d interim responses", ErrProtocol, maxHeads-1)
}

// head is what the status line and the headers of a response say.
type head struct {
	Response        // without Body
	length     int  // of the body; -1 if they do not tell it
	closeAfter bool // Connection: close
}

func (c *Conn) readHead() (h head, err error) {
	line, err := c.readLine()
	if err != nil {
		return h, err
	}
	if h.Status, err = parseStatus(line); err != nil {
		return h, err
	}
	h.length = -1
	if h.Status < 200 || h.Status == 204 || h.Status == 304 {
		h.length = 0
	}
	for range maxHeaders {
		if line, err = c.readLine(); err != nil {
			return h, err
		}
		if len(line) == 0 {
			return h, nil
		}
		name, value, found := bytes.Cut(line, []byte(":"))
		if !found {
			return h, fmt.Errorf("%w: header line %.40q", ErrProtocol, line)
		}
		value = bytes.TrimSpace(value)
		// Compare the length first: that rules out nearly every other header.
		switch {
		case len(name) == len("Content-Length") && bytes.EqualFold(name, []byte("Content-Length")):
			if h.length, err = parseLength(value, h.length); err != nil {
				return h, err
			}
		case len(name) == len("Idempotent-Replayed") && bytes.EqualFold(name, []byte("Idempotent-Replayed")):
			h.Replayed = string(value) == "true"
		case len(name) == len("Retry-After") && bytes.EqualFold(name, []byte("Retry-After")):
			if seconds, err := strconv.ParseUint(string(value), 10, 31); err == nil {
				h.RetryAfter = time.Duration(seconds) * time.Second
			}
		case len(name) == len("Connection") && bytes.EqualFold(name, []byte("Connection")):
			h.closeAfter = h.closeAfter || bytes.EqualFold(value, []byte("close"))
		case len(name) == len("Transfer-Encoding") && bytes.EqualFold(name, []byte("Transfer-Encoding")):
			return h, fmt.Errorf("%w: Transfer-Encoding %.40q", ErrProtocol, value)
		}
	}
	return h, fmt.Errorf("%w: more than %d header lines", ErrProtocol, maxHeaders)
}

// readLine reads a header line without its line end. The result is valid until the next
// read.
func (c *Conn) readLine() ([]byte, error) {
	line, err := c.reader.ReadSlice('\n')
	if errors.Is(err, bufio.ErrBufferFull) {
		return nil, fmt.Errorf("%w: line of more than %d bytes", ErrProtocol, maxLine)
	}
	if err != nil {
		return nil, fmt.Errorf("read head: %w", err)
	}
	return bytes.TrimSuffix(line[:len(line)-1], []byte("\r")), nil
}

// parseStatus reads "HTTP/1.1 201 Created".
func parseStatus(line []byte) (int, error) {
	rest, found := bytes.CutPrefix(line, []byte("HTTP/1.1 "))
	code, _, _ := bytes.Cut(rest, []byte(" "))
	status, err := strconv.Atoi(string(code))
	if !found || len(code) != 3 || err != nil || status < 100 {
		return 0, fmt.Errorf("%w: status line %.40q", ErrProtocol, line)
	}
	return status, nil
}

// parseLength parses a Content-Length. known is the length from an earlier header, or -1.
// Two different lengths are an error.
func parseLength(value []byte, known int) (int, error) {
	length, err := strconv.ParseUint(string(value), 10, 31)
	if err != nil || length > MaxBody {
		return 0, fmt.Errorf("%w: Content-Length %.40q", ErrProtocol, value)
	}
	if known >= 0 && known != int(length) {
		return 0, fmt.Errorf("%w: Content-Length %d where %d was known", ErrProtocol, length, known)
	}
	return int(length), nil
}
