package httpserver

import (
	"context"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"time"
)

// A node that wakes from a pause finds requests whose clients gave up long ago. net/http notices that only while the
// handler runs, but the kernel knows it already. Only Linux is asked.

// tcpState is what the kernel knows of a connection. The zero value is an open one, or one of which nothing is known.
type tcpState struct {
	closed  bool // the client sends no more
	reset   bool // it reads no more either
	unacked bool // its host has yet to confirm something that was sent
}

// client is the part of a connection of Listener that tells whether its client is still there.
type client struct {
	tcp    *net.TCPConn // nil in memory
	out    io.Writer    // takes the bytes of responses: tcp, or TLS above it
	probed atomic.Bool  // the first byte of the next response is sent already (HasLeft)
}

func (c *client) write(b []byte) (int, error) {
	if len(b) > 0 && c.probed.Swap(false) {
		n, err := c.out.Write(b[1:])
		return n + 1, err
	}
	return c.out.Write(b)
}

type clientKey struct{}

// ConnContext is for an http.Server that serves a Listener. HasClosed and HasLeft need it.
func ConnContext(ctx context.Context, c net.Conn) context.Context {
	switch c := c.(type) {
	case *limitedConn:
		return context.WithValue(ctx, clientKey{}, &c.client)
	case *secureConn:
		return context.WithValue(ctx, clientKey{}, &c.client)
	}
	return ctx
}

// HasClosed reports whether the client of r has closed its sending side. It may still read the response.
func HasClosed(r *http.Request) bool {
	c, ok := r.Context().Value(clientKey{}).(*client)
	return r.Context().Err() != nil || ok && stateOf(c.tcp).closed
}

// ResetTime is how long a node waits for the TCP reset of a client that has disconnected: longer than a round trip.
const ResetTime = 200 * time.Millisecond

// HasLeft reports whether the client of r has certainly disconnected. Call it before any of the response is written.
//
// A client that has only closed its sending side looks the same, until it is sent something. So HasLeft sends the "H"
// with which every response begins. The client's host acknowledges that byte if the client still reads, and resets the
// connection otherwise.
func HasLeft(r *http.Request) bool {
	c, ok := r.Context().Value(clientKey{}).(*client)
	if !ok {
		return false
	}
	if state := stateOf(c.tcp); !state.closed || state.reset {
		return state.reset
	}
	if !c.probed.Swap(true) {
		_ = c.tcp.SetWriteDeadline(time.Now().Add(WriteTimeout)) // if it fails, so does the write
		if _, err := io.WriteString(c.out, "H"); err != nil {
			return true
		}
	}
	for pause := ResetTime / 64; ; pause *= 2 {
		if state := stateOf(c.tcp); state.reset || !state.unacked || pause >= ResetTime {
			return state.reset
		}
		time.Sleep(pause)
	}
}
