package link

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/onced/onced/internal/frames"
	"github.com/onced/onced/internal/protocol"
)

// session is the node's end of a link. Each worker reads a command, and runs the HTTP handler (crew.go).
type session struct {
	server    *Server
	conn      net.Conn
	from      *bufio.Reader // for the worker whose turn it is
	w         *frames.Writer
	crew      crew
	template  *http.Request // the upgrade request, as a POST; each worker has a copy
	headers   []string      // the names of the headers that responses carry
	pieceLock chan struct{} // held while a piece waits to be queued, so that long responses alternate

	mu       sync.Mutex
	inFlight map[uint64]context.CancelFunc // by the id of the command
	freed    sync.Cond                     // a command has left inFlight
	usedAt   time.Time                     // of the last response or ping
}

type job struct {
	Request
	id uint64
}

// timedConn limits each write to protocol.WriteTimeout, as for any other client of the node.
type timedConn struct{ net.Conn }

func (c timedConn) Write(b []byte) (int, error) {
	_ = c.SetWriteDeadline(time.Now().Add(protocol.WriteTimeout)) // if it fails, so does Write
	return c.Conn.Write(b)
}

// serve runs the requests of a link, and returns when the link and all of them have ended.
func (s *Server) serve(conn net.Conn, from io.Reader, template *http.Request, headers []string) {
	l := &session{
		server: s, conn: conn, w: frames.NewWriter(conn), template: template, headers: headers, pieceLock: make(chan struct{}, 1),
		from: bufio.NewReaderSize(from, 64<<10), inFlight: map[uint64]context.CancelFunc{}, usedAt: time.Now(),
	}
	l.freed.L = &l.mu
	open, end := context.WithCancel(s.closed)
	go func() {
		l.awaitEnd(open)
		conn.Close()
		l.cancelAll()
	}()
	l.crew.run(func() {
		for l.workUntilCancelled() {
		}
	})
	end()
	l.w.Stop()
}

// closeAfter is how long a stopping node keeps an idle link, for commands that the gateway sent
// before it got kindClosing. The gateway closes the link sooner, unless it hangs.
const closeAfter = time.Second

// awaitEnd returns when open ends or the link is idle for too long. It tells the gateway if the node stops.
func (l *session) awaitEnd(open context.Context) {
	stopping, idle := l.server.stopping.Done(), protocol.IdleTimeout
	for {
		select {
		case <-open.Done():
			return
		case <-stopping:
			_ = l.w.Send(kindClosing, 0, nil) // it fails if the link has ended
			stopping, idle = nil, closeAfter  // a nil channel never fires again
		case <-time.After(idle):
			l.mu.Lock()
			unused := len(l.inFlight) == 0 && time.Since(l.usedAt) >= idle
			l.mu.Unlock()
			if unused {
				return
			}
		}
	}
}

func (l *session) cancelAll() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, cancel := range l.inFlight {
		cancel()
	}
}

// next waits for its turn, and reads the next command. It returns false if the worker should end.
// cancel is called if the gateway cancels the command, or the link ends while it runs.
func (l *session) next(cancel context.CancelFunc) (job, bool) {
	if !l.crew.awaitTurn() {
		return job{}, false
	}
	j, err := l.read(cancel)
	if err != nil {
		l.crew.dismiss()
		l.cancelAll()
		l.conn.Close() // so that no worker waits to write
		return job{}, false
	}
	l.crew.endTurn()
	return j, true
}

// read handles frames until one is a command. It fails if the connection ends, or the gateway breaks
// the protocol.
func (l *session) read(cancel context.CancelFunc) (job, error) {
	for {
		f, err := frames.Read(l.from, maxFrame)
		if err != nil {
			return job{}, err
		}
		switch f.Kind {
		case kindCommand:
			return l.admit(f, cancel)
		case kindPing:
			l.mu.Lock()
			l.usedAt = time.Now()
			l.mu.Unlock()
			err = l.w.SendOrWait(maxQueued, kindResponse, f.ID, nil)
		case kindCancel:
			l.mu.Lock()
			if cancel := l.inFlight[f.ID]; cancel != nil {
				cancel()
			}
			l.mu.Unlock()
		default:
			err = errMalformed
		}
		if err != nil {
			return job{}, err
		}
	}
}

// admit decodes a command, and notes that it is in flight. If maxInFlight commands are in flight,
// it waits for one to end.
func (l *session) admit(f frames.Frame, cancel context.CancelFunc) (job, error) {
	_, failover, prefer, body, err := cutHead(f.Payload)
	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil || l.inFlight[f.ID] != nil {
		return job{}, errMalformed
	}
	for len(l.inFlight) >= maxInFlight {
		l.freed.Wait()
	}
	l.inFlight[f.ID] = cancel
	return job{Request{Failover: failover, Prefer: prefer, Body: body}, f.ID}, nil
}

// keptBuffer is the largest buffer that an idle worker keeps.
const keptBuffer = 4 << 10

// workUntilCancelled runs one job after another. To save allocations, they all use the same request,
// context and responseWriter. So the handler must not keep these after it returns. It returns true after a
// cancellation, so that the worker begins again with a new context, and false if the worker should end.
func (l *session) workUntilCancelled() bool {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	w := &responseWriter{to: l, header: http.Header{}}
	r, body := l.template.Clone(ctx), new(bytes.Reader)
	r.Body = io.NopCloser(body)
	failover := []string{protocol.FailoverDefault}
	for ctx.Err() == nil {
		j, ok := l.next(cancel)
		if !ok {
			return false
		}
		body.Reset(j.Body)
		r.ContentLength = body.Size()
		delete(r.Header, protocol.FailoverHeader)
		delete(r.Header, "Prefer")
		if j.Failover {
			r.Header[protocol.FailoverHeader] = failover
		}
		if j.Prefer != "" {
			r.Header["Prefer"] = []string{j.Prefer}
		}
		w.id, w.begun, w.unsent = j.id, false, w.unsent[:0]
		clear(w.header)
		l.respond(w, r)
		body.Reset(nil) // an idle worker must not keep its last command
		if cap(w.unsent) > keptBuffer {
			w.unsent = nil
		}
		l.mu.Lock()
		delete(l.inFlight, j.id)
		l.usedAt = time.Now()
		l.mu.Unlock()
		l.freed.Signal()
	}
	return true
}

// respond runs the handler. If that panics, the response is 500, which says that the command may have
// run. If the response has already begun, the link is closed instead. The API has logged the cause.
func (l *session) respond(w *responseWriter, r *http.Request) {
	defer func() {
		switch {
		case recover() == nil:
			w.WriteHeader(http.StatusOK) // unless the handler has set a status
		case w.begun:
			l.conn.Close()
			return
		default:
			w.WriteHeader(http.StatusInternalServerError)
		}
		_ = l.w.SendOrWait(maxQueued, kindResponse, w.id, w.unsent) // it fails if the link has ended
	}()
	l.server.Handler.ServeHTTP(w, r)
}

func (l *session) sendPiece(id uint64, b []byte) error {
	l.pieceLock <- struct{}{}
	defer func() { <-l.pieceLock }()
	return l.w.SendOrWait(maxQueuedPieces, kindPiece, id, b)
}

// responseWriter is the http.ResponseWriter of a request on a link.
type responseWriter struct {
	to     *session
	id     uint64
	header http.Header
	begun  bool   // WriteHeader was called
	unsent []byte // the part of the encoded Response that is not sent yet; at most maxPayload
}

func (w *responseWriter) Header() http.Header { return w.header }

func (w *responseWriter) WriteHeader(status int) {
	if !w.begun {
		w.begun = true
		values := make([]string, 0, 2)
		for _, name := range w.to.headers {
			values = append(values, w.header.Get(name))
		}
		if after := w.header.Get("Retry-After"); after != "" && !slices.Contains(w.to.headers, "Retry-After") {
			values = append(values, after)
		}
		w.unsent = appendHead(w.unsent, status, w.header[protocol.CutOffHeader] != nil, strings.Join(values, "\n"))
	}
}

func (w *responseWriter) Write(b []byte) (int, error) {
	w.WriteHeader(http.StatusOK)
	for rest := b; ; {
		n := min(len(rest), maxPayload-len(w.unsent))
		w.unsent, rest = append(w.unsent, rest[:n]...), rest[n:]
		if len(rest) == 0 {
			return len(b), nil
		}
		if err := w.to.sendPiece(w.id, w.unsent); err != nil {
			return len(b) - len(rest), err
		}
		w.unsent = w.unsent[:0]
	}
}

// SetWriteDeadline is for http.ResponseController. It does nothing, as timedConn limits each write.
func (*responseWriter) SetWriteDeadline(time.Time) error { return nil }
