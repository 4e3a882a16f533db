package frames

import (
	"errors"
	"io"
	"runtime"
	"sync"
)

// Writer sends frames from a goroutine of its own, so that no caller waits for a peer that does not
// read. Frames that are queued during a write are sent together by the next one. Before each write
// it yields to other goroutines, which may queue more. If one log entry ends 20 requests, most
// of the responses then share a write.
type Writer struct {
	conn io.WriteCloser
	wake chan struct{} // depth 1: there is something in buf. It is closed by Stop.
	done chan struct{} // closed when the goroutine has ended

	mu      sync.Mutex
	emptied sync.Cond // buf was emptied, or stopped was set
	buf     []byte
	stopped bool
}

// NewWriter returns a Writer for conn. If a write fails, it closes conn. Call Stop after use.
func NewWriter(conn io.WriteCloser) *Writer {
	w := &Writer{conn: conn, wake: make(chan struct{}, 1), done: make(chan struct{})}
	w.emptied.L = &w.mu
	go w.run()
	return w
}

var (
	errStopped   = errors.New("connection closed")
	errQueueFull = errors.New("too many bytes wait for the peer already")
)

const (
	// MaxQueued bounds the bytes that wait for a peer that does not read.
	MaxQueued = 64 << 20
	// maxIdleBuffer is the largest buffer that is kept for the next write.
	maxIdleBuffer = 1 << 20
)

// Send queues a frame, unless more than MaxQueued bytes wait. After an error, no part of the frame
// was sent.
func (w *Writer) Send(kind Kind, id uint64, payload []byte) error {
	return w.SendWithin(MaxQueued, kind, id, payload)
}

// SendWithin is Send with another limit for the bytes that wait.
func (w *Writer) SendWithin(limit int, kind Kind, id uint64, payload []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.sendLocked(limit, kind, id, payload)
}

// SendOrWait is like SendWithin, but waits while too many bytes are queued.
func (w *Writer) SendOrWait(limit int, kind Kind, id uint64, payload []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.buf) > limit && !w.stopped {
		w.emptied.Wait()
	}
	return w.sendLocked(limit, kind, id, payload)
}

func (w *Writer) sendLocked(limit int, kind Kind, id uint64, payload []byte) error {
	switch {
	case w.stopped:
		return errStopped
	case len(w.buf) > limit:
		return errQueueFull
	case len(w.buf) == 0:
		select {
		case w.wake <- struct{}{}:
		default:
		}
	}
	w.buf = append(AppendHeader(w.buf, kind, id, len(payload)), payload...)
	return nil
}

// Stop closes the connection and waits for the goroutine.
func (w *Writer) Stop() {
	w.fail()
	close(w.wake)
	<-w.done
}

// fail closes the connection, and refuses further frames.
func (w *Writer) fail() {
	w.conn.Close()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stopped = true
	w.emptied.Broadcast()
}

func (w *Writer) run() {
	defer close(w.done)
	var out []byte
	for range w.wake {
		runtime.Gosched() // other goroutines may queue more frames
		w.mu.Lock()
		w.buf, out = out[:0], w.buf
		w.emptied.Broadcast()
		w.mu.Unlock()
		if _, err := w.conn.Write(out); err != nil {
			w.fail() // its reader notices, and calls Stop
		}
		if cap(out) > maxIdleBuffer {
			out = nil
		}
	}
}
