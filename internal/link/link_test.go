package link

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/internal/frames"
	"github.com/onced/onced/internal/protocol"
)

// rig is a link in memory. Its handler waits if the body is "wait", sends 8 MiB if it is "long",
// panics if it is "abort" or "half", and otherwise sends the body back: "later" with a Retry-After.
type rig struct {
	server                      *Server
	conn                        net.Conn      // the gateway's end
	release                     chan struct{} // ends the waits
	started, cancelled, written atomic.Int64
}

const longResponse = 8 << 20

var piece [maxPayload]byte

// inBubble runs test with a clock of its own. It fails if a goroutine of the link is left over.
func inBubble(t *testing.T, test func(*testing.T, *rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{release: make(chan struct{})}
		r.server = NewServer(&http.Server{Handler: r})
		var node net.Conn
		r.conn, node = net.Pipe()
		r.server.links.Go(func() {
			r.server.serve(timedConn{node}, node, &http.Request{Header: http.Header{"Authorization": {"Bearer t"}}}, []string{"Echo"})
		})
		defer r.conn.Close()
		test(t, r)
	})
}

func (r *rig) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	r.started.Add(1)
	body, _ := io.ReadAll(req.Body)
	switch string(body) {
	case "wait":
		select {
		case <-r.release:
		case <-req.Context().Done():
			r.cancelled.Add(1)
		}
	case "later":
		w.Header().Set("Retry-After", "7")
	case "half":
		_, _ = w.Write(body)
		fallthrough
	case "abort":
		panic(http.ErrAbortHandler)
	case "long":
		for range longResponse / maxPayload {
			if _, err := w.Write(piece[:]); err != nil {
				return
			}
			r.written.Add(maxPayload)
		}
		return
	}
	w.Header().Set("Echo", req.Header.Get("Authorization")+req.Header.Get("Prefer"))
	if req.Header.Get(protocol.FailoverHeader) != "" {
		w.Header().Set(protocol.CutOffHeader, "true")
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	_, _ = w.Write(body)
}

// begin sends a request in the background, and returns once nothing moves.
func begin(ctx context.Context, c *Client, body string) <-chan error {
	done := make(chan error, 1)
	go func() {
		_, err := c.Do(ctx, Request{Body: []byte(body)})
		done <- err
	}()
	synctest.Wait()
	return done
}

// command returns the frame of a request.
func command(id uint64, body string) []byte {
	return append(appendHead(frames.AppendHeader(nil, kindCommand, id, headSize+len(body)), 0, false, ""), body...)
}

func TestARequestThatWaitsHoldsUpNoOther(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		c := NewClient(r.conn)
		waiting := begin(t.Context(), c, "wait")
		a, err := c.Do(t.Context(), Request{Failover: true, Prefer: "wait=3", Body: []byte("one")})
		if err != nil || a.Status != 503 || !a.CutOff || a.Headers != "Bearer twait=3" || string(a.Body) != "one" {
			t.Errorf("the response is %+v, %v", a, err)
		}
		a, err = c.Do(t.Context(), Request{Body: []byte("two")})
		if err != nil || a.Status != 200 || a.CutOff || a.Headers != "Bearer t" || string(a.Body) != "two" {
			t.Errorf("the next one, without headers of its own, is %+v, %v", a, err)
		}
		time.Sleep(10 * protocol.IdleTimeout)
		close(r.release)
		if err := <-waiting; err != nil {
			t.Error(err)
		}
	})
}

func TestAResponseCarriesRetryAfterBehindTheNamedHeaders(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		if a, err := NewClient(r.conn).Do(t.Context(), Request{Body: []byte("later")}); err != nil || a.Headers != "Bearer t\n7" {
			t.Errorf("the response is %+v, %v", a, err)
		}
	})
}

func TestTheHandlerLearnsThatNobodyWaits(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		c := NewClient(r.conn)
		ctx, cancel := context.WithCancel(t.Context())
		first, second := begin(ctx, c, "wait"), begin(t.Context(), c, "wait")
		cancel()
		synctest.Wait()
		if err := <-first; !errors.Is(err, context.Canceled) || r.cancelled.Load() != 1 || c.Ping(t.Context()) != nil {
			t.Errorf("after one has given up: %v, %d are cancelled", err, r.cancelled.Load())
		}
		c.Close()
		synctest.Wait()
		if err := <-second; !errors.Is(err, errBroken) || r.cancelled.Load() != 2 {
			t.Errorf("after the link has closed: %v, %d are cancelled", err, r.cancelled.Load())
		}
	})
}

// A worker uses one context for many commands.
func TestACancellationHitsNoLaterCommand(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		c := NewClient(r.conn)
		ctx, cancel := context.WithCancel(t.Context())
		begin(ctx, c, "wait")
		cancel()
		synctest.Wait()
		for range 5 { // more than there are workers
			begin(t.Context(), c, "wait")
		}
		if started, cancelled := r.started.Load(), r.cancelled.Load(); started != 6 || cancelled != 1 {
			t.Errorf("%d commands have started and %d are cancelled, want 6 and 1", started, cancelled)
		}
	})
}

func TestWhatDoesNotFitIsNotSent(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		c := NewClient(r.conn)
		longest := strings.Repeat("x", maxPayload-headSize)
		if a, err := c.Do(t.Context(), Request{Body: []byte(longest)}); err != nil || string(a.Body) != longest {
			t.Errorf("the longest command: %d bytes, %v", len(a.Body), err)
		}
		if err := <-begin(t.Context(), c, longest+"x"); !errors.Is(err, ErrUnsent) {
			t.Errorf("a longer one: %v", err)
		}
		for range maxInFlight {
			begin(t.Context(), c, "wait")
		}
		if err := <-begin(t.Context(), c, "one more"); !errors.Is(err, ErrUnsent) || !errors.Is(err, ErrFull) || c.Ping(t.Context()) != nil {
			t.Errorf("one too many: %v", err)
		}
	})
}

func TestAShortResponseOvertakesALongOne(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		for id, body := range []string{"long", "short"} {
			_, _ = r.conn.Write(command(uint64(id), body))
			synctest.Wait()
		}
		from, before := bufio.NewReader(r.conn), 0
		for {
			f, err := frames.Read(from, maxFrame)
			if err != nil || before > 4*maxQueuedPieces {
				t.Fatalf("after %d bytes of the long response: %v", before, err)
			}
			if before += len(f.Payload); f.ID == 1 {
				return
			}
		}
	})
}

func TestAGatewayThatDoesNotReadCostsBoundedMemoryAndTime(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		var sending sync.WaitGroup
		sending.Go(func() {
			for id := range uint64(2 * maxInFlight) {
				_, _ = r.conn.Write(command(id, "long"))
			}
		})
		synctest.Wait()
		if n, written := r.started.Load(), r.written.Load(); n != maxInFlight || written > maxInFlight*maxPayload {
			t.Errorf("%d requests run, and %d bytes wait", n, written)
		}
		startedAt := time.Now()
		r.server.links.Wait()
		if took := time.Since(startedAt); took != protocol.WriteTimeout {
			t.Errorf("the link has ended after %v", took)
		}
		sending.Wait()
	})
}

func TestShutdownWaitsForRequestsInFlight(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		c := NewClient(r.conn)
		waiting, stopped := begin(t.Context(), c, "wait"), make(chan error, 1)
		go func() { stopped <- r.server.Shutdown(t.Context()) }()
		time.Sleep(10 * closeAfter)
		if err := <-begin(t.Context(), c, "late"); !errors.Is(err, ErrUnsent) || len(stopped) > 0 {
			t.Errorf("a later request: %v. Shutdown has returned: %v", err, len(stopped) > 0)
		}
		close(r.release)
		synctest.Wait()
		if len(stopped) == 0 {
			t.Error("Shutdown still waits")
		}
		if err := errors.Join(<-waiting, <-stopped); err != nil || r.cancelled.Load() > 0 {
			t.Errorf("%v, and %d were cancelled", err, r.cancelled.Load())
		}
	})
}

func TestShutdownDoesNotWaitForAGatewayThatHangs(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*closeAfter)
		defer cancel()
		if err := r.server.Shutdown(ctx); err != nil {
			t.Error(err)
		}
	})
}

func TestCloseCancelsRequests(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		waiting := begin(t.Context(), NewClient(r.conn), "wait")
		_ = r.server.Close()
		r.server.links.Wait()
		if err := <-waiting; !errors.Is(err, errBroken) || r.cancelled.Load() != 1 {
			t.Errorf("%v, and %d were cancelled", err, r.cancelled.Load())
		}
	})
}

func TestALinkLastsAsLongAsItIsPinged(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		c := NewClient(r.conn)
		for range 5 {
			time.Sleep(protocol.IdleTimeout - time.Second)
			if err := c.Ping(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(2 * protocol.IdleTimeout)
		if c.Ping(t.Context()) == nil {
			t.Error("an unused link stays open")
		}
	})
}

func TestAMalformedFrameEndsTheLink(t *testing.T) {
	for name, sent := range map[string][]byte{
		"unknown kind":     frames.AppendHeader(nil, 99, 1, 0),
		"too long":         frames.AppendHeader(nil, kindCommand, 1, maxPayload+1),
		"no head":          frames.AppendHeader(nil, kindCommand, 1, 0),
		"header cut short": append(frames.AppendHeader(nil, kindCommand, 1, headSize), 0, 0, 0, 1),
		"id in use":        bytes.Repeat(command(1, "wait"), 2),
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, r *rig) {
				_, _ = r.conn.Write(sent)
				_ = r.conn.SetReadDeadline(time.Now().Add(time.Second))
				if _, err := io.ReadAll(r.conn); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

func TestAPanicEndsTheLinkOnlyAfterAPartOfTheResponse(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		c := NewClient(r.conn)
		if a, err := c.Do(t.Context(), Request{Body: []byte("abort")}); err != nil || a.Status != 500 {
			t.Errorf("before the response: %+v, %v", a, err)
		}
		if err := <-begin(t.Context(), c, "half"); !errors.Is(err, errBroken) {
			t.Errorf("after a part: %v", err)
		}
	})
}

// slowWrites needs 2 s for each write.
type slowWrites struct{ net.Conn }

func (c slowWrites) Write(b []byte) (int, error) {
	time.Sleep(2 * time.Second)
	return c.Conn.Write(b)
}

func TestCheckClosesALinkOnlyIfNothingArrives(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		c := NewClient(slowWrites{r.conn})
		responded := begin(t.Context(), c, "one")
		time.Sleep(1500 * time.Millisecond)
		if err := errors.Join(c.Check(t.Context(), time.Second), <-responded); err != nil {
			t.Errorf("while a response arrives: %v", err)
		}
		waiting := begin(t.Context(), c, "wait")
		if c.Check(t.Context(), time.Second) == nil || !errors.Is(<-waiting, errBroken) {
			t.Error("a silent link stays open")
		}
		time.Sleep(time.Minute) // for the last write
	})
}
