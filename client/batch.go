package client

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"net/http"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/onced/onced/internal/protocol"
)

// This file lets the overlapping creates for a node share a request, a batch. It is only another way to make one try at one
// node: each call keeps its own deadline, error and retries. The batch has the limits of a try, so a create needs no timer for them.
//
//	a create overlaps another     its request has protocol.BatchHeader
//	its response has it too       later creates for that node queue, and leave together as soon as a batch may
//	a batch gets no response      creates are sent singly, until the node makes its offer again
//	a batch is refused, as by 404 likewise, for at least 30 s
//
// So a node of 0.19.0, or a program's test server, sees nothing but creates.

const (
	// A batch in flight holds back the next one only while it is younger than youngFor (mayLeave). So creates gather while
	// the node commits, but none waits long behind a batch that hangs, or travels far.
	youngFor   = 20 * time.Millisecond
	fewLines   = 16
	maxBatches = 64 // in flight at a node
	// These limit one batch. A create that is longer than maxLine is sent alone, as it would delay the others.
	batchLines, batchBytes, maxLine = 256, 256 << 10, 32 << 10
	// These limit the creates that a batcher holds. Others wait for a slot (overload.go), before their try's time runs.
	maxHeld, maxHeldBytes = 1024, 512 << 10
	refusedPause          = 30 * time.Second
)

// batcher has the creates for one node.
type batcher struct {
	mu              sync.Mutex
	offered         bool
	pausedUntil     time.Time // it accepts no offer until then
	queue           []*line
	held, heldBytes int  // of the creates that are queued or in flight
	young, inFlight int  // batches
	lastLines       int  // of the batch that has left last
	gathering       bool // a batch is about to take the queue
}

// line is one try of a create in a batcher. The batcher's mutex guards it until done is closed.
type line struct {
	body  []byte
	data  []byte
	token string
	batch *batch // nil while it is queued
	ended bool   // it has its result, or its call has left

	done     chan struct{}
	response *nodeResponse // both this and failed are nil if the create must be sent singly
	failed   *Error
	cutOff   bool
	endedBy  context.Context // that of the batch whose timeout or hang has failed it
}

type batch struct {
	lines     []*line
	waiting   int  // lines that have not ended
	abandoned bool // a call has left without its result, which may never come
	abort     context.CancelFunc
}

// overlaps reports whether q is a create that could share a batch.
func (c *Client) overlaps(q *request) bool {
	return q.path == createPath && c.ownsConnections && c.creating.Load() > 1
}

func (b *batcher) isOffered() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.offered
}

func (b *batcher) acceptOffer() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.offered = !time.Now().Before(b.pausedUntil)
}

// sendInBatch makes one try of a create at n. It returns neither a response nor an error if the create must be sent singly.
// The context is the one that has limited the try: ctx, or that of a batch that was given up.
func (c *Client) sendInBatch(ctx context.Context, n *node, q *request) (context.Context, *nodeResponse, *Error) {
	b := &n.batcher
	b.mu.Lock()
	if !b.offered || len(q.body) > maxLine || b.held >= maxHeld || b.heldBytes >= maxHeldBytes {
		b.mu.Unlock()
		return ctx, nil, nil
	}
	l := &line{body: q.body, data: q.data, token: *c.token.Load(), done: make(chan struct{})}
	b.queue, b.held, b.heldBytes = append(b.queue, l), b.held+1, b.heldBytes+len(l.body)
	c.startBatch(n)
	b.mu.Unlock()

	select {
	case <-l.done:
	case <-ctx.Done():
		b.mu.Lock()
		if l.batch != nil && !l.ended {
			l.batch.abandoned = true
		}
		b.end(l, nil, noResponse("a node did not respond", context.Cause(ctx), l.batch != nil))
		b.mu.Unlock()
	}
	q.cutOff = l.cutOff
	return cmp.Or(l.endedBy, ctx), l.response, l.failed
}

// end gives l its result, unless it has one. The mutex must be held.
func (b *batcher) end(l *line, response *nodeResponse, failed *Error) {
	if l.ended {
		return
	}
	l.ended, l.response, l.failed = true, response, failed
	b.held, b.heldBytes = b.held-1, b.heldBytes-len(l.body)
	if l.batch != nil {
		if l.batch.waiting--; l.batch.waiting == 0 && l.batch.abandoned {
			l.batch.abort()
		}
	}
	close(l.done)
}

// startBatch begins to send the queue, if a batch may leave. The mutex must be held.
func (c *Client) startBatch(n *node) {
	if b := &n.batcher; len(b.queue) > 0 && !b.gathering && b.inFlight < maxBatches && b.mayLeave() {
		b.gathering, b.young, b.inFlight = true, b.young+1, b.inFlight+1
		go c.runBatch(n)
	}
}

// mayLeave allows a second young batch if creates are few, which shortens their wait, or if it is full.
// Otherwise it would halve the size of batches, which costs a twentieth more CPU time.
func (b *batcher) mayLeave() bool {
	return b.young == 0 || b.young == 1 && (b.lastLines < fewLines || len(b.queue) >= batchLines)
}

func (c *Client) runBatch(n *node) {
	runtime.Gosched() // callers that have just got their results are about to bring their next creates
	b := &n.batcher
	release := func(count *int) {
		b.mu.Lock()
		defer b.mu.Unlock()
		*count--
		c.startBatch(n)
	}
	defer release(&b.inFlight)
	age := sync.OnceFunc(func() { release(&b.young) })
	defer age()
	defer time.AfterFunc(youngFor, age).Stop()

	ctx, abort := context.WithCancel(context.Background())
	defer abort()
	next := &batch{abort: abort}
	b.mu.Lock()
	size := b.fill(next)
	b.lastLines = len(next.lines)
	c.startBatch(n)
	b.mu.Unlock()
	if len(next.lines) > 0 {
		c.sendBatch(ctx, n, next, size)
	}
}

// fill moves the oldest creates from the queue to next, and returns the size of its body. The mutex must be held.
func (b *batcher) fill(next *batch) (size int) {
	for b.gathering = false; len(b.queue) > 0; b.queue = b.queue[1:] {
		l := b.queue[0]
		if len(next.lines) > 0 && (len(next.lines) == batchLines || size >= batchBytes || l.token != next.lines[0].token) {
			return size
		}
		if !l.ended {
			l.batch, size = next, size+len(l.body)+1
			next.lines, next.waiting = append(next.lines, l), next.waiting+1
		}
	}
	b.queue = nil
	return size
}

// sendBatch ends every line of a batch.
func (c *Client) sendBatch(ctx context.Context, n *node, sent *batch, size int) {
	b := &n.batcher
	q := &request{method: http.MethodPost, path: protocol.BatchPath, body: make([]byte, 0, size), slotless: true}
	for _, l := range sent.lines {
		q.body = append(append(q.body, l.body...), '\n')
	}
	q.readResults = func(_ *node, body io.Reader) *Error {
		return c.readResults(body, len(sent.lines), func(result *protocol.BatchResult) {
			l := sent.lines[result.Index]
			response, failed := c.responseOfLine(result, l.data)
			b.mu.Lock()
			defer b.mu.Unlock()
			if !l.ended {
				l.cutOff = q.cutOff || result.CutOff
				b.end(l, response, failed)
			}
		})
	}
	ctx, stop := c.limitTry(ctx, n, c.nodeTimeout, true)
	defer stop()
	_, failed := c.send(ctx, n, q, sent.lines[0].token)
	if failed == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	refused := failed.Status != 0 && failed.Status != http.StatusTooManyRequests && failed.Status < http.StatusInternalServerError
	var endedBy context.Context
	if cause := context.Cause(ctx); cause == errHangs || cause == context.DeadlineExceeded {
		endedBy = ctx
	}
	for _, l := range sent.lines {
		if refused {
			b.end(l, nil, nil)
		} else if !l.ended {
			l.cutOff, l.endedBy = q.cutOff, endedBy
			b.end(l, nil, failed.clone())
		}
	}
	if refused && failed.Status != http.StatusUnauthorized {
		b.pausedUntil = time.Now().Add(refusedPause)
	}
	if refused || failed.Status == 0 {
		b.withdrawOffer(endedBy)
	}
}

// withdrawOffer empties the queue. Its creates are sent singly, as a single create knows how to replace a token or a dead
// connection. But if the node has let a batch's context end, they do not wait for it a second time. The mutex must be held.
func (b *batcher) withdrawOffer(endedBy context.Context) {
	for _, l := range b.queue {
		if endedBy == nil {
			b.end(l, nil, nil)
		} else if !l.ended {
			l.endedBy = endedBy
			b.end(l, nil, noResponse("a node did not respond", context.Cause(endedBy), hadNoEffect))
		}
	}
	b.offered, b.queue = false, nil
}

// readResults passes on each line of the response to a batch of so many creates. It fails unless each create has got one.
func (c *Client) readResults(body io.Reader, creates int, each func(*protocol.BatchResult)) *Error {
	lines, seen, missing := bufio.NewScanner(body), make([]bool, creates), creates
	lines.Buffer(nil, 2*int(min(max(c.maxResponse, 32<<20), 512<<20))+maxProblem) // quoting doubles a body at most
	for lines.Scan() {
		var result protocol.BatchResult
		err := json.Unmarshal(lines.Bytes(), &result)
		if err == nil && (result.Index < 0 || result.Index >= creates || seen[result.Index] || result.Status < http.StatusOK) {
			err = fmt.Errorf("it has an unexpected line with the index %d", result.Index)
		}
		if err != nil { // a connection that breaks leaves half a line
			return noResponse("the response is incomplete", cmp.Or(lines.Err(), err), mayHaveHadEffect)
		}
		seen[result.Index], missing = true, missing-1
		each(&result)
	}
	if missing > 0 {
		return noResponse("the response is incomplete", cmp.Or(lines.Err(), errors.New("it lacks a line")), mayHaveHadEffect)
	}
	return nil
}

// responseOfLine returns what the create of a line with this data would have got alone.
func (c *Client) responseOfLine(result *protocol.BatchResult, data []byte) (*nodeResponse, *Error) {
	var header http.Header
	if result.Replayed || result.ExpiresAt != "" || result.RetryAfter > 0 {
		header = http.Header{protocol.ExpiresHeader: {result.ExpiresAt}, "Retry-After": {strconv.FormatInt(result.RetryAfter, 10)}}
	}
	if result.Replayed {
		header[protocol.ReplayedHeader] = []string{"true"}
	}
	if result.ID != "" {
		return c.responseOf(result.Status, header, protocol.JoinResource(result.ID, data))
	}
	return c.responseOf(result.Status, header, []byte(result.Body))
}

// clone returns e for one of several calls, each of which may change it.
func (e *Error) clone() *Error {
	own := *e
	own.causes = slices.Clone(e.causes)
	return &own
}
