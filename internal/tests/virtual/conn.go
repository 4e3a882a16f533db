package virtual

import (
	"bytes"
	"io"
	"math"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// closeDelay is how long the end of a connection takes to arrive. Data arrives at once, so the other
// side has dealt with the last data by then.
const closeDelay = 100 * time.Microsecond

// conn is one end of an in-memory connection. Unlike with net.Pipe, a write does not wait for the
// reader, unless that has called SetReadBuffer. A test of resets needs real TCP.
type conn struct {
	addr net.Addr
	far  *conn

	changed       *sync.Cond // shared by both ends; its lock guards the fields below
	received      bytes.Buffer
	capacity      int // of received
	closed        bool
	eof           bool // the far end sends no more
	broken        bool // writes fail
	readDeadline  time.Time
	readTimer     *time.Timer // wakes the readers at readDeadline
	writeDeadline time.Time
}

func newConnection(from, to net.Addr) (near, far *conn) {
	changed := sync.NewCond(new(sync.Mutex))
	near, far = &conn{addr: from, changed: changed, capacity: math.MaxInt}, &conn{addr: to, changed: changed, capacity: math.MaxInt}
	near.far, far.far = far, near
	return near, far
}

// change calls f with the lock, and wakes the readers.
func (c *conn) change(f func()) {
	c.changed.L.Lock()
	defer c.changed.L.Unlock()
	f()
	c.changed.Broadcast()
}

func (c *conn) opError(op string, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Source: c.addr, Addr: c.far.addr, Err: err}
}

func passed(deadline time.Time) bool { return !deadline.IsZero() && !time.Now().Before(deadline) }

func (c *conn) Read(b []byte) (int, error) {
	c.changed.L.Lock()
	defer c.changed.L.Unlock()
	for ; ; c.changed.Wait() {
		switch {
		case c.closed:
			return 0, c.opError("read", net.ErrClosed)
		case passed(c.readDeadline):
			return 0, c.opError("read", os.ErrDeadlineExceeded)
		case c.received.Len() > 0:
			if c.received.Len() >= c.capacity {
				c.changed.Broadcast() // a writer may wait
			}
			return c.received.Read(b)
		case c.eof:
			return 0, io.EOF
		}
	}
}

func (c *conn) Write(b []byte) (n int, err error) {
	c.changed.L.Lock()
	defer c.changed.L.Unlock()
	for ; ; c.awaitSpace() {
		switch {
		case c.closed:
			return n, c.opError("write", net.ErrClosed)
		case passed(c.writeDeadline):
			return n, c.opError("write", os.ErrDeadlineExceeded)
		case c.broken:
			return n, c.opError("write", syscall.EPIPE)
		}
		fits := min(len(b)-n, max(0, c.far.capacity-c.far.received.Len()))
		if fits > 0 {
			c.far.received.Write(b[n : n+fits])
			c.changed.Broadcast()
		}
		if n += fits; n == len(b) {
			return n, nil
		}
	}
}

// awaitSpace waits for any change, at most until writeDeadline. The caller holds the lock.
func (c *conn) awaitSpace() {
	if !c.writeDeadline.IsZero() {
		defer time.AfterFunc(time.Until(c.writeDeadline), func() { c.change(func() {}) }).Stop()
	}
	c.changed.Wait()
}

// SetReadBuffer makes writes of the far end wait while this many bytes are unread.
func (c *conn) SetReadBuffer(bytes int) error {
	c.change(func() { c.capacity = bytes })
	return nil
}

func (c *conn) Close() error {
	c.change(func() { c.closed = true })
	time.AfterFunc(closeDelay, func() { c.change(func() { c.far.eof, c.far.broken = true, true }) })
	return nil
}

// CloseWrite ends only the sending direction, like that of net.TCPConn.
func (c *conn) CloseWrite() error {
	c.change(func() { c.broken = true })
	time.AfterFunc(closeDelay, func() { c.change(func() { c.far.eof = true }) })
	return nil
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.change(func() {
		if c.readTimer != nil {
			c.readTimer.Stop()
		}
		if c.readDeadline = t; time.Until(t) > 0 {
			c.readTimer = time.AfterFunc(time.Until(t), func() { c.change(func() {}) })
		}
	})
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	c.change(func() { c.writeDeadline = t })
	return nil
}

func (c *conn) SetDeadline(t time.Time) error {
	_ = c.SetWriteDeadline(t) // never fails
	return c.SetReadDeadline(t)
}

func (c *conn) LocalAddr() net.Addr  { return c.addr }
func (c *conn) RemoteAddr() net.Addr { return c.far.addr }
