// Package rpc carries the calls between nodes: commands for the leader, pings, and operators' requests.
// Raft has connections of its own.
package rpc

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/onced/onced/cluster/raftfix"
	"github.com/onced/onced/internal/frames"
)

// Links holds this node's link to each peer. Over a link it sends commands, pings and operators'
// requests as frames (frame.go). Many can be in flight at once: an answer has the id of its request.
type Links struct {
	Context context.Context // ends every connection
	Spawn   func(func())
	Dial    func(ctx context.Context, id string) (net.Conn, error)
	Process uint64 // a random number, by which peers tell this process from earlier ones

	mu   sync.Mutex
	byID map[string]*Link
}

// To returns the link to the peer with this id.
func (ls *Links) To(id string) *Link {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if ls.byID == nil {
		ls.byID = map[string]*Link{}
	}
	l := ls.byID[id]
	if l == nil {
		l = &Link{links: ls, id: id, newest: raftfix.Connection{Process: ls.Process}}
		ls.byID[id] = l
	}
	return l
}

// Link is this node's connection to one peer. It is dialled when first needed,
// shared by all requests, and dialled again after it breaks.
type Link struct {
	links *Links
	id    string

	Received atomic.Uint64 // grows whenever data arrives, which shows that the link works

	mu     sync.Mutex
	newest raftfix.Connection // the number of conn; the peer ignores commands from older ones
	conn   *linkConn          // nil: never dialled
}

// linkConn is one connection of a link, from its dial to its end. All requests that wait for the
// dial share its result, and a request that gives up does not cancel it.
type linkConn struct {
	dialled    chan struct{} // closed when the dial has ended. Then err is set, or conn and w are.
	err        error
	conn       net.Conn
	w          *frames.Writer
	link       *Link
	broken     atomic.Bool // the next request dials again
	answerOwed atomic.Bool // the peer owes an answer, even if nobody waits for it any more

	mu      sync.Mutex
	nextID  uint64
	pending map[uint64]chan frames.Frame // by frame id; each gets one answer, or is closed by fail
}

const (
	// dialTimeout bounds a dial to a peer that does not answer.
	dialTimeout = time.Second
	// pingAfter is how long a peer that owes an answer may be silent before it is pinged.
	pingAfter = time.Second
	// maxSilence is how long it may then stay silent before the connection is closed. TCP may need
	// minutes to notice a partition.
	maxSilence = 5 * time.Second
)

// ErrNotSent: the request did not leave this node.
var ErrNotSent = errors.New("not sent")

// ErrBroken: the connection broke after the request may have been sent.
var ErrBroken = errors.New("connection broke before the response")

// Call sends one frame and returns the channel of its answer. If the connection breaks, the
// channel is closed without an answer. The caller must call forget when it no longer waits.
func (l *Link) Call(ctx context.Context, kind frames.Kind, payload []byte) (answer <-chan frames.Frame, forget func(), err error) {
	c, err := l.connect(ctx)
	if err != nil {
		return nil, nil, errors.Join(ErrNotSent, err)
	}
	ch := make(chan frames.Frame, 1)
	c.mu.Lock()
	c.nextID++
	id := c.nextID
	c.pending[id] = ch
	c.answerOwed.Store(true)
	c.mu.Unlock()
	forget = func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.pending, id)
	}
	if err := c.w.Send(kind, id, payload); err != nil {
		forget()
		return nil, nil, errors.Join(ErrNotSent, err)
	}
	return ch, forget, nil
}

// Ask sends one frame and waits for the answer.
func (l *Link) Ask(ctx context.Context, kind frames.Kind, payload []byte) (frames.Frame, error) {
	ch, forget, err := l.Call(ctx, kind, payload)
	if err != nil {
		return frames.Frame{}, err
	}
	defer forget()
	select {
	case f, ok := <-ch:
		if !ok {
			return frames.Frame{}, ErrBroken
		}
		return f, nil
	case <-ctx.Done():
		return frames.Frame{}, ctx.Err()
	}
}

// AskJSON is Ask for a question and an answer in JSON.
func (l *Link) AskJSON(ctx context.Context, kind frames.Kind, question, answer any) error {
	b, err := json.Marshal(question)
	if err != nil {
		return fmt.Errorf("encode request: %w", err)
	}
	f, err := l.Ask(ctx, kind, b)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(f.Payload, answer); err != nil {
		return fmt.Errorf("decode response: %w", err)
	}
	return nil
}

// connect returns the connection, and dials if there is none.
func (l *Link) connect(ctx context.Context) (*linkConn, error) {
	l.mu.Lock()
	if l.conn == nil || l.conn.broken.Load() {
		l.conn = &linkConn{link: l, dialled: make(chan struct{}), pending: map[uint64]chan frames.Frame{}}
		l.newest.Number++
		c, which := l.conn, l.newest
		l.links.Spawn(func() { l.run(c, which) })
	}
	c := l.conn
	l.mu.Unlock()
	select {
	case <-c.dialled:
		return c, c.err
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-l.links.Context.Done():
		return nil, l.links.Context.Err()
	}
}

// run dials, tells the peer which connection this is, and reads answers until the connection ends.
func (l *Link) run(c *linkConn, which raftfix.Connection) {
	ctx, cancel := context.WithTimeout(l.links.Context, dialTimeout)
	c.conn, c.err = l.links.Dial(ctx, l.id)
	cancel()
	if c.err != nil {
		c.broken.Store(true)
		close(c.dialled)
		return
	}
	defer context.AfterFunc(l.links.Context, func() { c.conn.Close() })()
	c.w = frames.NewWriter(c.conn)
	_ = c.w.Send(frameOpen, 0, appendConnection(nil, which))
	close(c.dialled)
	c.read()
	c.broken.Store(true)
	c.w.Stop()
	c.fail()
}

// read gives each answer to the request that waits for it, until the connection breaks.
func (c *linkConn) read() {
	r := bufio.NewReaderSize(c, 64<<10)
	for {
		f, err := frames.Read(r, MaxFrame)
		if err != nil {
			return
		}
		c.mu.Lock()
		ch := c.pending[f.ID]
		delete(c.pending, f.ID)
		c.answerOwed.Store(len(c.pending) > 0)
		c.mu.Unlock()
		if ch != nil {
			ch <- f
		}
	}
}

// Read reads from the connection. If the peer owes an answer and is silent for a second, Read pings
// it: a command may take long, but a ping is answered at once. If the peer sends nothing for
// another maxSilence, Read fails.
func (c *linkConn) Read(b []byte) (int, error) {
	for silent := time.Duration(0); ; {
		_ = c.conn.SetReadDeadline(time.Now().Add(pingAfter))
		n, err := c.conn.Read(b)
		if n > 0 {
			c.link.Received.Add(1)
		}
		owes := c.answerOwed.Load()
		switch {
		case !errors.Is(err, os.ErrDeadlineExceeded), owes && silent >= maxSilence:
			return n, err
		case owes:
			silent += pingAfter
			_ = c.w.Send(FramePing, 0, []byte("{}"))
		default:
			silent = 0
		}
	}
}

// fail ends every pending request. read deletes an id before it sends to its channel, so no
// channel is both sent to and closed.
func (c *linkConn) fail() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, ch := range c.pending {
		close(ch)
	}
	clear(c.pending)
}
