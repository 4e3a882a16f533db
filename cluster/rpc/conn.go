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

// Conns holds this node's connection to each peer. Over it, the node sends commands, pings and operators'
// requests as frames (frame.go). Many can be in flight at once: a response has the id of its request.
type Conns struct {
	Context context.Context // ends every connection
	Spawn   func(func())
	Dial    func(ctx context.Context, id string) (net.Conn, error)
	Process uint64 // a random number, by which peers tell this process from earlier ones

	mu   sync.Mutex
	byID map[string]*Conn
}

// To returns the connection to the peer with this id.
func (cs *Conns) To(id string) *Conn {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if cs.byID == nil {
		cs.byID = map[string]*Conn{}
	}
	c := cs.byID[id]
	if c == nil {
		c = &Conn{all: cs, id: id, newest: raftfix.Connection{Process: cs.Process}}
		cs.byID[id] = c
	}
	return c
}

// Conn is this node's connection to one peer. It is dialled when first needed,
// shared by all requests, and dialled again after it breaks.
type Conn struct {
	all *Conns
	id  string

	Received atomic.Uint64 // grows whenever data arrives, which shows that the connection works

	mu     sync.Mutex
	newest raftfix.Connection // the number of socket; the peer ignores commands from older ones
	socket *socket            // nil: never dialled
}

// socket is one TCP connection of a Conn, from its dial to its end. All requests that wait for the
// dial share its result, and a request that gives up does not cancel it.
type socket struct {
	dialled      chan struct{} // closed when the dial has ended. Then err is set, or conn and w are.
	err          error
	conn         net.Conn
	w            *frames.Writer
	owner        *Conn
	broken       atomic.Bool // the next request dials again
	responseOwed atomic.Bool // the peer owes a response, even if nobody waits for it any more

	mu      sync.Mutex
	nextID  uint64
	pending map[uint64]chan frames.Frame // by frame id; each gets one response, or is closed by fail
}

const (
	// dialTimeout bounds a dial to a peer that does not respond.
	dialTimeout = time.Second
	// pingAfter is how long a peer that owes a response may be silent before it is pinged.
	pingAfter = time.Second
	// maxSilence is how long it may then stay silent before the connection is closed. TCP may need
	// minutes to notice a partition.
	maxSilence = 5 * time.Second
)

// ErrNotSent: the request did not leave this node.
var ErrNotSent = errors.New("not sent")

// ErrBroken: the connection broke after the request may have been sent.
var ErrBroken = errors.New("connection broke before the response")

// Call sends one frame and returns the channel of its response. If the connection breaks, the
// channel is closed without a response. The caller must call forget when it no longer waits.
func (c *Conn) Call(ctx context.Context, kind frames.Kind, payload []byte) (response <-chan frames.Frame, forget func(), err error) {
	s, err := c.connect(ctx)
	if err != nil {
		return nil, nil, errors.Join(ErrNotSent, err)
	}
	ch := make(chan frames.Frame, 1)
	s.mu.Lock()
	s.nextID++
	id := s.nextID
	s.pending[id] = ch
	s.responseOwed.Store(true)
	s.mu.Unlock()
	forget = func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.pending, id)
	}
	if err := s.w.Send(kind, id, payload); err != nil {
		forget()
		return nil, nil, errors.Join(ErrNotSent, err)
	}
	return ch, forget, nil
}

// Ask sends one frame and waits for the response.
func (c *Conn) Ask(ctx context.Context, kind frames.Kind, payload []byte) (frames.Frame, error) {
	ch, forget, err := c.Call(ctx, kind, payload)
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

// AskJSON is Ask for a request and a response in JSON.
func (c *Conn) AskJSON(ctx context.Context, kind frames.Kind, request, response any) error {
	b, err := json.Marshal(request)
	if err != nil {
		return fmt.Errorf("encode request: %w", err)
	}
	f, err := c.Ask(ctx, kind, b)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(f.Payload, response); err != nil {
		return fmt.Errorf("decode response: %w", err)
	}
	return nil
}

// connect returns the connection, and dials if there is none.
func (c *Conn) connect(ctx context.Context) (*socket, error) {
	c.mu.Lock()
	if c.socket == nil || c.socket.broken.Load() {
		c.socket = &socket{owner: c, dialled: make(chan struct{}), pending: map[uint64]chan frames.Frame{}}
		c.newest.Number++
		s, which := c.socket, c.newest
		c.all.Spawn(func() { c.run(s, which) })
	}
	s := c.socket
	c.mu.Unlock()
	select {
	case <-s.dialled:
		return s, s.err
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-c.all.Context.Done():
		return nil, c.all.Context.Err()
	}
}

// run dials, tells the peer which connection this is, and reads responses until the connection ends.
func (c *Conn) run(s *socket, which raftfix.Connection) {
	ctx, cancel := context.WithTimeout(c.all.Context, dialTimeout)
	s.conn, s.err = c.all.Dial(ctx, c.id)
	cancel()
	if s.err != nil {
		s.broken.Store(true)
		close(s.dialled)
		return
	}
	defer context.AfterFunc(c.all.Context, func() { s.conn.Close() })()
	s.w = frames.NewWriter(s.conn)
	_ = s.w.Send(frameOpen, 0, appendConnection(nil, which))
	close(s.dialled)
	s.read()
	s.broken.Store(true)
	s.w.Stop()
	s.fail()
}

// read gives each response to the request that waits for it, until the connection breaks.
func (s *socket) read() {
	r := bufio.NewReaderSize(s, 64<<10)
	for {
		f, err := frames.Read(r, MaxFrame)
		if err != nil {
			return
		}
		s.mu.Lock()
		ch := s.pending[f.ID]
		delete(s.pending, f.ID)
		s.responseOwed.Store(len(s.pending) > 0)
		s.mu.Unlock()
		if ch != nil {
			ch <- f
		}
	}
}

// Read reads from the connection. If the peer owes a response and is silent for a second, Read pings
// it: a command may take long, but a ping gets its response at once. If the peer sends nothing for
// another maxSilence, Read fails.
func (s *socket) Read(b []byte) (int, error) {
	for silent := time.Duration(0); ; {
		_ = s.conn.SetReadDeadline(time.Now().Add(pingAfter))
		n, err := s.conn.Read(b)
		if n > 0 {
			s.owner.Received.Add(1)
		}
		owes := s.responseOwed.Load()
		switch {
		case !errors.Is(err, os.ErrDeadlineExceeded), owes && silent >= maxSilence:
			return n, err
		case owes:
			silent += pingAfter
			_ = s.w.Send(FramePing, 0, []byte("{}"))
		default:
			silent = 0
		}
	}
}

// fail ends every pending request. read deletes an id before it sends to its channel, so no
// channel is both sent to and closed.
func (s *socket) fail() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, ch := range s.pending {
		close(ch)
	}
	clear(s.pending)
}
