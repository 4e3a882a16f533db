package link

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/onced/onced/internal/frames"
)

// Client is the end of a link in a gateway or the Go library. link.go has the protocol.
type Client struct {
	w *frames.Writer
	// close closes the connection in the background: with TLS that may take seconds.
	close    context.CancelFunc
	received atomic.Uint64 // counts the frames from the node, for Check

	mu      sync.Mutex
	lastID  uint64
	pending map[uint64]chan []byte // requests without a response yet, by id; a nil channel if the caller has given up
	waiting int                    // callers that wait for a response; unlike pending, without those that gave up
	retired bool                   // it takes no new requests
}

// MaxResponse is the size of the longest response of a node, in bytes: that of a frame between nodes (cluster/rpc/frame.go).
const MaxResponse = 40 << 20

// ErrUnsent says that the link did not take a request: it is too long, too many are in flight, or
// the link is retired. Send an HTTP request instead.
var ErrUnsent = errors.New("the link does not accept the request")

// ErrFull is the ErrUnsent of a link that has too many requests in flight.
var ErrFull = fmt.Errorf("%w: too many are in flight", ErrUnsent)

var errBroken = errors.New("the connection broke before the response")

// Upgrade sends r, a GET, as a request for a link. A proxy may pass on the upgrade but not the frames, so
// ping the link before you use it.
func Upgrade(r *http.Request, send func(*http.Request) (*http.Response, error)) (*Client, error) {
	r.Header.Set("Connection", "Upgrade")
	r.Header.Set("Upgrade", Protocol)
	res, err := send(r)
	if err != nil {
		return nil, err
	}
	conn, upgraded := res.Body.(io.ReadWriteCloser)
	if !upgraded {
		res.Body.Close()
		return nil, fmt.Errorf("a proxy may not pass on upgrades: the response to Upgrade: %s is %s", Protocol, res.Status)
	}
	return NewClient(conn), nil
}

// NewClient returns a Client for conn, the body of a 101. Call Retire or Close after use.
func NewClient(conn io.ReadWriteCloser) *Client {
	open, end := context.WithCancel(context.Background())
	context.AfterFunc(open, func() { conn.Close() })
	c := &Client{w: frames.NewWriter(conn), close: end, pending: map[uint64]chan []byte{}}
	go func() {
		c.read(bufio.NewReaderSize(conn, 64<<10))
		c.Close()
		c.w.Stop()
	}()
	return c
}

// Do sends r, and waits for the response. If ctx ends first, it cancels r. After any error but
// ErrUnsent, the command may have run.
func (c *Client) Do(ctx context.Context, r Request) (response Response, err error) {
	size := headSize + len(r.Prefer) + len(r.Body)
	if size > maxPayload {
		return response, ErrUnsent
	}
	b, err := c.call(ctx, r.Expired, kindCommand, append(appendHead(make([]byte, 0, size), 0, r.Failover, r.Prefer), r.Body...)) // 0: a request has no status
	if err == nil {
		response.Status, response.CutOff, response.Headers, response.Body, err = cutHead(b)
	}
	return response, err
}

// Ping returns nil if frames get to the node and back.
func (c *Client) Ping(ctx context.Context) error {
	_, err := c.call(ctx, nil, kindPing, nil)
	return err
}

// Check pings the node, and closes the link if nothing arrives within timeout. Any frame counts: on
// a slow network, the ping may wait for seconds behind commands.
func (c *Client) Check(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	before := c.received.Load()
	err := c.Ping(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		if c.received.Load() > before {
			return nil
		}
		c.Close()
	}
	return err
}

// call sends a frame, and waits for its response until ctx ends or expired is closed.
func (c *Client) call(ctx context.Context, expired <-chan struct{}, kind frames.Kind, payload []byte) ([]byte, error) {
	response := make(chan []byte, 1)
	c.mu.Lock()
	c.lastID++
	id := c.lastID
	if kind == kindCommand && len(c.pending) >= maxInFlight {
		c.mu.Unlock()
		return nil, ErrFull
	}
	if c.retired || ctx.Err() != nil || c.w.Send(kind, id, payload) != nil {
		c.mu.Unlock()
		return nil, ErrUnsent
	}
	c.pending[id] = response
	c.waiting++
	c.mu.Unlock()
	defer c.leave(id)
	select {
	case b, ok := <-response:
		if !ok {
			return nil, errBroken
		}
		return b, nil
	case <-expired:
		return nil, context.DeadlineExceeded
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// leave ends a call, and cancels its request if that has no response yet.
func (c *Client) leave(id uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pending[id] != nil {
		c.pending[id] = nil
		_ = c.w.Send(kindCancel, id, nil) // it fails if the link has ended, which cancels too
	}
	if c.waiting--; c.retired && c.waiting == 0 {
		c.close()
	}
}

// unfinished is the beginning of a long response. Its pieces are joined once, as a growing slice would
// be copied a dozen times.
type unfinished struct {
	pieces [][]byte
	size   int
}

// read hands out responses until the connection ends, or the node breaks the protocol. A long response
// comes as several frames: some of kindPiece, and the last of kindResponse.
func (c *Client) read(r *bufio.Reader) {
	begun := map[uint64]unfinished{} // by request id
	for {
		f, err := frames.Read(r, maxFrame)
		if err != nil {
			return
		}
		c.received.Add(1)
		if f.Kind == kindClosing {
			c.Retire()
			continue
		}
		before := begun[f.ID]
		delete(begun, f.ID)
		c.mu.Lock()
		response, asked := c.pending[f.ID]
		if f.Kind == kindResponse {
			delete(c.pending, f.ID)
		}
		c.mu.Unlock()
		switch {
		case !asked, f.Kind != kindResponse && f.Kind != kindPiece: // an unknown id or kind
			return
		case response == nil: // the caller has given up
		case f.Kind == kindResponse && before.pieces == nil:
			response <- f.Payload
		case f.Kind == kindResponse:
			response <- bytes.Join(append(before.pieces, f.Payload), nil)
		case before.size+len(f.Payload) > MaxResponse, len(f.Payload) == 0: // here and below, f is a piece
			return
		default:
			begun[f.ID] = unfinished{append(before.pieces, f.Payload), before.size + len(f.Payload)}
		}
	}
}

// Retire makes the link take no more requests. It closes when those in flight have ended.
func (c *Client) Retire() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.retired = true; c.waiting == 0 {
		c.close()
	}
}

// Retired reports whether the link takes no more requests.
func (c *Client) Retired() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.retired
}

// Close closes the link. Requests in flight fail.
func (c *Client) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.retired = true
	c.close()
	for _, response := range c.pending {
		if response != nil {
			close(response) // safe: read removes a channel from pending before it sends to it
		}
	}
	clear(c.pending)
}
