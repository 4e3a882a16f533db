// Package httppool sends HTTP requests to a server. Unlike net/http, it says whether a failed request
// may have reached the server.
//
// A server may close a connection between two requests, for example when it replaces a worker. A
// request that is on its way at that moment is lost. Its outcome is unknown, as a server that crashes
// while it works on the request looks the same to us. Three rules make such losses rare:
//
//   - After a response, a connection gets no request for 20 ms: it rests. Servers often close a
//     connection right after a response, and then we see that before the next request. Of 2,400
//     requests to a service that closed each connection after two responses, 140 were lost without
//     this pause, and 3 with it.
//   - We check that the connection has not ended just before we write.
//   - We count the bytes that are written. If a request fails before the first one, it is sent
//     again on another connection.
//
// A server with one worker may serve one connection until it closes, while the others wait. Two rules
// free that worker. If a request on a new connection has no response after 50 ms, an idle connection is
// closed. And a connection that is always busy is closed between two requests once it is 10 s old.
// If no connection is idle after the 50 ms, and no other request comes, IdleTimeout frees the worker.
package httppool

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"math"
	"net"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http/httpguts"

	"github.com/onced/onced/internal/dnscache"
)

// maxIdle is how many idle connections a pool keeps.
const maxIdle = 512

// Pool keeps HTTP/1.1 connections to one server. With HTTP/2 we could not prove that a request was
// not sent. Set the fields before the first request.
type Pool struct {
	// IdleTimeout is how long an unused connection stays open.
	IdleTimeout time.Duration
	// DialTimeout limits connecting, including the TLS handshake. Default 3 s.
	DialTimeout time.Duration
	// RestFor, CloseIdleAfter and Lifetime are 20 ms, 50 ms and 10 s by default. The comment of the
	// package explains them.
	RestFor, CloseIdleAfter, Lifetime time.Duration
	// TLS returns the configuration for a new connection. Default: that of net/http.
	TLS func() *tls.Config
	// Dial opens a TCP connection. By default it uses the last address of a name if the name server
	// fails (package dnscache).
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
	// Busy is how many requests are in flight.
	Busy atomic.Int64

	open       sync.Map         // of *connection
	idle       chan *connection // those that have rested; some may have ended since
	connecting atomic.Int64     // how many connections are being opened
}

func New(idleTimeout time.Duration) *Pool {
	return &Pool{
		IdleTimeout: idleTimeout, DialTimeout: 3 * time.Second,
		RestFor: 20 * time.Millisecond, CloseIdleAfter: 50 * time.Millisecond, Lifetime: 10 * time.Second,
		Dial: (&dnscache.Cache{Unproven: true}).Dialer(new(net.Dialer).DialContext), idle: make(chan *connection, maxIdle),
	}
}

// Unsent is the error of a request of which nothing was sent.
type Unsent struct {
	error
	// Again is the request for another try. It is nil if the body was read, and cannot be read
	// again.
	Again *http.Request
}

func (e *Unsent) Unwrap() error { return e.error }

// Send sends r. If a connection fails that was used before, Send tries once more on a new one,
// provided that this cannot do the work twice. An *Unsent error says that nothing was sent.
func (p *Pool) Send(r *http.Request) (*http.Response, error) {
	return p.SendUnlessCrowded(r, math.MaxInt64)
}

// ErrCrowded is the error of a request that SendUnlessCrowded has not sent.
var ErrCrowded = errors.New("too many connections are being opened")

// SendUnlessCrowded is like Send. But if r needs a new connection while maxConnecting others are being
// opened, the error is an *Unsent with ErrCrowded.
func (p *Pool) SendUnlessCrowded(r *http.Request, maxConnecting int64) (*http.Response, error) {
	c := p.takeIdle()
	for { // at most twice
		reused := c != nil
		if !reused {
			// Free the server's only worker (see the top). Start before connect: TLS needs the worker too.
			defer time.AfterFunc(p.CloseIdleAfter, func() {
				if idle := p.takeIdle(); idle != nil {
					idle.client.Close()
				}
			}).Stop()
			var err error
			if c, err = p.connect(r.Context(), r.URL, maxConnecting); err != nil {
				return nil, &Unsent{err, r}
			}
		}
		before := c.written.Load()
		res, err := c.roundTrip(r)
		if err == nil {
			if res.StatusCode == http.StatusSwitchingProtocols {
				c.httpEnded.Store(true)
			}
			return res, nil
		}
		// again is the request for another try. It is r itself if that has no body, otherwise a copy
		// with a fresh body, or nil if the body cannot be read again.
		sent, again := c.written.Load() > before, r
		if r.Body != nil && r.Body != http.NoBody {
			again = nil
			if r.GetBody != nil {
				if body, err := r.GetBody(); err == nil {
					again = r.WithContext(r.Context())
					again.Body = body
				}
			}
		}
		switch {
		case r.Context().Err() != nil:
			return nil, err // net/http may still be writing it
		case reused && !sent && again != nil: // the server has seen nothing of it
			c, r = nil, again
		case reused && IsSafe(r.Method) && again == r: // such as a GET without a body: it may arrive twice
			c = nil
		case sent:
			return nil, err
		default:
			return nil, &Unsent{err, again}
		}
	}
}

// IsSafe reports whether a request with this method may be sent twice (RFC 9110, section 9.2.1).
func IsSafe(method string) bool {
	return slices.Contains([]string{http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace}, method)
}

// connect returns a new connection that is reserved for one request. After each response it rests,
// and then goes into p.idle.
func (p *Pool) connect(ctx context.Context, to *url.URL, maxConnecting int64) (*connection, error) {
	defer p.connecting.Add(-1)
	if p.connecting.Add(1) > maxConnecting {
		return nil, ErrCrowded
	}
	host, err := httpguts.PunycodeHostPort(to.Hostname())
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, p.DialTimeout)
	defer cancel()
	c := &connection{pool: p, openedAt: time.Now()}
	transport := &http.Transport{
		DialContext: func(ctx context.Context, network, addr string) (_ net.Conn, err error) {
			if c.Conn, err = p.Dial(ctx, network, addr); err != nil {
				return nil, err
			}
			p.open.Store(c, nil)
			return c, nil
		},
		ExpectContinueTimeout:  time.Second,
		MaxResponseHeaderBytes: 64 << 10,
		DisableCompression:     true, // bodies are forwarded and recorded as they were sent
		Protocols:              new(http.Protocols),
	}
	transport.Protocols.SetHTTP1(true)
	if p.TLS != nil {
		transport.TLSClientConfig = p.TLS()
	}
	c.begin()
	if c.client, err = transport.NewClientConn(ctx, to.Scheme, net.JoinHostPort(host, to.Port())); err != nil {
		c.end()
		return nil, err
	}
	c.secure.Store(to.Scheme == "https")
	err = c.client.Reserve()
	c.client.SetStateHook(func(*http.ClientConn) { c.restIfDone() })
	return c, err
}

// roundTrip sends r, after begin. It keeps c from resting until net/http has handed the response over.
//
// net/http frees a connection as soon as it has read a response without a body: a 204, a 304, or that to a
// HEAD. It hands the response over afterwards, and drops it if the connection is closed in between. On a busy
// machine that can be 100 ms later, when c would have rested, and been closed or given to another request.
func (c *connection) roundTrip(r *http.Request) (*http.Response, error) {
	res, err := c.client.RoundTrip(r)
	c.sending.Store(false)
	c.restIfDone()
	return res, err
}

// restIfDone lets c rest and then become idle, if its response was handed over and its body was read.
func (c *connection) restIfDone() {
	c.resting.Lock()
	defer c.resting.Unlock()
	if c.sending.Load() || c.client.Available() == 0 || !c.end() {
		return
	}
	c.expiry = time.AfterFunc(c.pool.IdleTimeout, func() { c.client.Close() })
	time.AfterFunc(c.pool.RestFor, func() {
		select {
		case c.pool.idle <- c:
		default: // there are enough, and expiry closes this one
		}
	})
}

// Reachable reports whether the server accepts a TCP connection.
func (p *Pool) Reachable(ctx context.Context, to *url.URL) bool {
	host, _ := httpguts.PunycodeHostPort(to.Hostname()) // if it fails, so does Dial
	ctx, cancel := context.WithTimeout(ctx, p.DialTimeout)
	defer cancel()
	conn, err := p.Dial(ctx, "tcp", net.JoinHostPort(host, cmp.Or(to.Port(), to.Scheme)))
	if err == nil {
		conn.Close()
	}
	return err == nil
}

// takeIdle returns a connection that has rested, or nil.
func (p *Pool) takeIdle() *connection {
	for {
		select {
		case c := <-p.idle:
			if !c.expiry.Stop() || c.client.Reserve() != nil { // it has ended
				continue
			}
			if time.Since(c.openedAt) < p.Lifetime {
				c.begin()
				c.reused.Store(true)
				return c
			}
			c.client.Close()
		default:
			return nil
		}
	}
}

// Idle returns how many connections have rested. Only tests call it.
func (p *Pool) Idle() int { return len(p.idle) }

// Close closes all idle connections. The pool can still be used.
func (p *Pool) Close() {
	for c := p.takeIdle(); c != nil; c = p.takeIdle() {
		c.client.Close()
	}
}

// Cut closes all connections. Requests in flight fail.
func (p *Pool) Cut() {
	for c := range p.open.Range {
		c.(*connection).Close() // not client.Close, which may wait for the server over TLS
	}
}

// connection is one connection of a pool. net/http reads and writes through it, so it knows
// whether anything of a request was sent.
type connection struct {
	net.Conn // below TLS
	pool     *Pool
	client   *http.ClientConn
	openedAt time.Time

	// resting is held by restIfDone and by begin. net/http and roundTrip both call restIfDone after a
	// request. Otherwise the slower call could find that request done, and then end the next one.
	resting sync.Mutex
	expiry  *time.Timer // closes c; it runs only between two requests

	written   atomic.Int64 // bytes
	busy      atomic.Bool  // it counts in pool.Busy
	sending   atomic.Bool  // net/http has not handed over the response yet
	secure    atomic.Bool  // TLS has begun
	reused    atomic.Bool  // the next write begins a request, and c had one before
	httpEnded atomic.Bool  // it is closed, or no longer speaks HTTP: Write stops hiding errors
}

// begin prepares c for roundTrip, and counts the request in Pool.Busy until end is called.
func (c *connection) begin() {
	c.resting.Lock()
	defer c.resting.Unlock()
	c.sending.Store(true)
	c.busy.Store(true)
	c.pool.Busy.Add(1)
	if c.httpEnded.Load() { // Close ran before begin, so nobody else calls end
		c.end()
	}
}

// end reports whether c was busy.
func (c *connection) end() bool {
	wasBusy := c.busy.Swap(false)
	if wasBusy {
		c.pool.Busy.Add(-1)
	}
	return wasBusy
}

var errIdleEnded = errors.New("the server has closed the idle connection")

// Write implements net.Conn. It counts bytes before it sends them, so what was not counted was
// certainly not sent.
//
// A server may respond before it has read the whole body, and close the connection. If a write fails
// then, net/http (go1.27, persistConn.roundTrip) drops the response. So Write reports no error: Read
// returns the response, or an error.
func (c *connection) Write(b []byte) (int, error) {
	if c.reused.Load() && isReadable(c.Conn) { // no response is due, so the server has closed it
		return 0, errIdleEnded // reused stays set, so the close_notify of TLS is not counted either
	}
	c.reused.Store(false)
	c.written.Add(int64(len(b)))
	n, err := c.Conn.Write(b)
	if err != nil && !c.httpEnded.Load() {
		return len(b), nil
	}
	return n, err
}

// ErrCutOff means that a response may be incomplete (RFC 9112, section 9.8).
var ErrCutOff = errors.New("the connection ended without close_notify: some of the response may be missing")

// Read turns an EOF under TLS into ErrCutOff. A server ends TLS with the message close_notify, and
// crypto/tls reads nothing after it. So an EOF here means that the connection was cut. crypto/tls
// (go1.27) would pass io.EOF on, and half a response without Content-Length would look whole.
func (c *connection) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if errors.Is(err, io.EOF) && c.secure.Load() {
		err = ErrCutOff
	}
	return n, err
}

// Close also makes Write return errors. Otherwise net/http would go on with an upload that nobody reads.
func (c *connection) Close() error {
	c.httpEnded.Store(true)
	c.end()
	c.pool.open.Delete(c)
	return c.Conn.Close()
}
