package link

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/onced/onced/internal/frames"
	"github.com/onced/onced/internal/rules"
	"github.com/onced/onced/wire"
)

// session is the node's end of a link: one connection that carries many commands of a gateway (link.go).
// read gives each command to a worker, which runs the HTTP handler. A long answer goes back in pieces.
type session struct {
	server   *Server
	conn     net.Conn
	w        *frames.Writer
	template *http.Request // the upgrade request, as a POST; each worker has a copy
	turn     chan struct{} // a lock, held while a piece waits to be queued, so long answers take turns

	// Workers are kept until the link ends, as a new goroutine would have to grow its stack for each
	// command. started counts them; only the goroutine in read uses it.
	jobs    chan job
	workers sync.WaitGroup
	started int

	mu       sync.Mutex
	inFlight map[uint64]context.CancelFunc // by the id of the command
	usedAt   time.Time                     // of the last answer or ping
}

type job struct {
	Request
	id  uint64
	ctx context.Context // ends if the gateway cancels the command
}

// timedConn limits each write to wire.WriteTimeout, as for any other client of the node.
type timedConn struct{ net.Conn }

func (c timedConn) Write(b []byte) (int, error) {
	_ = c.SetWriteDeadline(time.Now().Add(wire.WriteTimeout)) // if it fails, so does Write
	return c.Conn.Write(b)
}

// serve runs the requests of a link, and returns when the link and all of them have ended.
func (s *Server) serve(conn net.Conn, from io.Reader, template *http.Request) {
	l := &session{
		server: s, conn: conn, w: frames.NewWriter(conn), template: template, turn: make(chan struct{}, 1),
		jobs: make(chan job), inFlight: map[uint64]context.CancelFunc{}, usedAt: time.Now(),
	}
	open, end := context.WithCancel(s.closed)
	go func() {
		l.awaitEnd(open)
		conn.Close()
		l.cancelAll()
	}()
	l.read(bufio.NewReaderSize(from, 64<<10))
	l.cancelAll()
	end()
	l.w.Stop()
	close(l.jobs)
	l.workers.Wait()
}

// closeAfter is how long a stopping node keeps an idle link, for commands that the gateway sent
// before it got kindClosing. The gateway closes the link sooner, unless it hangs.
const closeAfter = time.Second

// awaitEnd returns when open ends or the link is idle for too long. It tells the gateway if the node stops.
func (l *session) awaitEnd(open context.Context) {
	stopping, idle := l.server.stopping.Done(), wire.IdleTimeout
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

// read handles frames until the connection ends, or the gateway breaks the protocol.
func (l *session) read(r *bufio.Reader) {
	for {
		f, err := frames.Read(r, maxFrame)
		if err != nil {
			return
		}
		switch f.Kind {
		case kindCommand:
			err = l.start(f)
		case kindPing:
			l.mu.Lock()
			l.usedAt = time.Now()
			l.mu.Unlock()
			err = l.w.SendWhenRoom(maxQueued, kindAnswer, f.ID, nil)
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
			return
		}
	}
}

// start hands a command to a worker. If all maxInFlight are busy, it waits for one.
func (l *session) start(f frames.Frame) error {
	_, failover, prefer, body, err := cutHead(f.Payload)
	l.mu.Lock()
	if err != nil || l.inFlight[f.ID] != nil {
		l.mu.Unlock()
		return errMalformed
	}
	ctx, cancel := context.WithCancel(context.Background())
	l.inFlight[f.ID] = cancel
	l.mu.Unlock()

	j := job{Request{Failover: failover, Prefer: prefer, Body: body}, f.ID, ctx}
	select {
	case l.jobs <- j:
	default: // no worker is idle
		if l.started < maxInFlight {
			l.started++
			l.workers.Go(l.work)
		}
		l.jobs <- j
	}
	return nil
}

// work runs one job after another. To save allocations, they all use the same request and
// answerWriter. So the handler must not keep either after it returns.
func (l *session) work() {
	w := &answerWriter{to: l, header: http.Header{}}
	r, body := l.template.Clone(context.Background()), new(bytes.Reader)
	r.Body = io.NopCloser(body)
	failover := []string{rules.FailoverDefault}
	for j := range l.jobs {
		*r = *r.WithContext(j.ctx)
		body.Reset(j.Body)
		r.ContentLength = body.Size()
		delete(r.Header, rules.FailoverHeader)
		delete(r.Header, "Prefer")
		if j.Failover {
			r.Header[rules.FailoverHeader] = failover
		}
		if j.Prefer != "" {
			r.Header["Prefer"] = []string{j.Prefer}
		}
		w.id, w.begun, w.unsent = j.id, false, w.unsent[:0]
		clear(w.header)
		l.answer(w, r)
		l.mu.Lock()
		l.inFlight[j.id]() // cancels j.ctx, as net/http does after a request
		delete(l.inFlight, j.id)
		l.usedAt = time.Now()
		l.mu.Unlock()
	}
}

// answer runs the handler. If that panics, the answer is 500, which says that the command may have
// run. If the answer has already begun, the link is closed instead. The API has logged the cause.
func (l *session) answer(w *answerWriter, r *http.Request) {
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
		_ = l.w.SendWhenRoom(maxQueued, kindAnswer, w.id, w.unsent) // it fails if the link has ended
	}()
	l.server.Handler.ServeHTTP(w, r)
}

func (l *session) sendPiece(id uint64, b []byte) error {
	l.turn <- struct{}{}
	defer func() { <-l.turn }()
	return l.w.SendWhenRoom(maxQueuedPieces, kindPiece, id, b)
}

// answerWriter is the http.ResponseWriter of a request on a link.
type answerWriter struct {
	to     *session
	id     uint64
	header http.Header
	begun  bool   // WriteHeader was called
	unsent []byte // the part of the encoded Answer that is not sent yet; at most maxPayload
}

func (w *answerWriter) Header() http.Header { return w.header }

func (w *answerWriter) WriteHeader(status int) {
	if !w.begun {
		w.begun = true
		w.unsent = appendHead(w.unsent, status, w.header[rules.CutOffHeader] != nil, w.header.Get(wire.ClusterHeader))
	}
}

func (w *answerWriter) Write(b []byte) (int, error) {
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
func (*answerWriter) SetWriteDeadline(time.Time) error { return nil }
