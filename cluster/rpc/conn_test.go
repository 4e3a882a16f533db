package rpc

import (
	"bufio"
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/internal/frames"
)

// pipes returns a dial function. The channel yields the other end of each connection that it makes.
func pipes() (dial func(context.Context, string) (net.Conn, error), far <-chan net.Conn) {
	others := make(chan net.Conn, 8)
	return func(context.Context, string) (net.Conn, error) {
		near, other := net.Pipe()
		others <- other
		return near, nil
	}, others
}

// newConns returns connections that last as long as the test.
func newConns(t *testing.T, dial func(context.Context, string) (net.Conn, error)) *Conns {
	return &Conns{Context: t.Context(), Spawn: func(f func()) { go f() }, Dial: dial}
}

func pipeConn(t *testing.T) (*Conn, <-chan net.Conn) {
	dial, far := pipes()
	return newConns(t, dial).To("far"), far
}

func TestAllWhoWaitForADialShareItsFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newConns(t, func(ctx context.Context, _ string) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}).To("far")
		startedAt := time.Now()
		errs := make(chan error, 100)
		for range cap(errs) {
			go func() {
				_, _, err := l.Call(t.Context(), FramePropose, nil)
				errs <- err
			}()
		}
		for range cap(errs) {
			if err := <-errs; !errors.Is(err, ErrNotSent) {
				t.Fatalf("call over no connection: %v", err)
			}
		}
		if took := time.Since(startedAt); took > dialTimeout {
			t.Errorf("the last learned of it after %v", took)
		}
	})
}

func TestWhoGivesUpEndsNoDialThatOthersWaitFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dial, far := pipes()
		l := newConns(t, func(ctx context.Context, id string) (net.Conn, error) {
			select {
			case <-time.After(dialTimeout / 2):
				return dial(ctx, id)
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}).To("far")
		first, giveUp := context.WithCancel(t.Context())
		ended := make(chan error, 2)
		go func() { ended <- callError(l.Call(first, FramePropose, nil)) }()
		synctest.Wait()
		go func() { ended <- callError(l.Call(t.Context(), FramePropose, nil)) }()
		synctest.Wait()
		giveUp()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Errorf("the one who gave up: %v", err)
		}
		if err := <-ended; err != nil {
			t.Errorf("the other: %v", err)
		}
		defer (<-far).Close()
	})
}

func callError(_ <-chan frames.Frame, _ func(), err error) error { return err }

func TestAConnectionThatWentDeadIsGivenUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, far := pipeConn(t)
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		if _, err := l.Ask(ctx, FramePing, []byte("{}")); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("a ping to which nobody responds: %v", err)
		}
		// The dead connection must be closed before the next request comes.
		synctest.Sleep(maxSilence + pingAfter)
		if _, _, err := l.Call(t.Context(), FramePing, []byte("{}")); err != nil {
			t.Fatal(err)
		}
		if len(far) != 2 {
			t.Errorf("%d connections were made, want a second one", len(far))
		}
	})
}

func TestASlowCommandIsWaitedForWhileThePeerIsThere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, far := pipeConn(t)
		response, forget, err := l.Call(t.Context(), FramePropose, []byte("slow"))
		if err != nil {
			t.Fatal(err)
		}
		defer forget()
		conn := <-far
		w := frames.NewWriter(conn)
		defer w.Stop()
		go func() {
			r := bufio.NewReader(conn)
			if _, err := ReadConnection(r); err != nil {
				t.Error(err)
			}
			for {
				f, err := frames.Read(r, MaxFrame)
				if err != nil {
					return
				}
				if f.Kind == FramePing {
					_ = w.Send(FramePong, f.ID, []byte("{}"))
					continue
				}
				time.AfterFunc(10*maxSilence, func() { SendResult(w, f.ID, Result{Verdict: NotApplied}) })
			}
		}()
		if f, ok := <-response; !ok || f.Kind != FrameResult {
			t.Errorf("response %v, %v: the connection was given up", f.Kind, ok)
		}
		time.Sleep(10 * maxSilence)
		if l.socket.broken.Load() {
			t.Error("a connection over which nothing is owed was given up")
		}
	})
}

func TestAResultThatDoesNotFitIsToldToBeAskedForAgain(t *testing.T) {
	t.Parallel()
	near, far := net.Pipe()
	w := frames.NewWriter(near)
	defer w.Stop()
	const size = 16 << 20
	large := make([]byte, size)
	// The queue stays full only once the writer is stuck in a write.
	if err := w.Send(FrameResult, 1, large); err != nil {
		t.Fatal(err)
	}
	r := bufio.NewReader(far)
	if _, err := r.Peek(1); err != nil {
		t.Fatal(err)
	}
	queued := 1
	for ; w.Send(FrameResult, 1, large) == nil; queued++ {
		if queued > 2*frames.MaxQueued/size {
			t.Fatal("what a peer does not read piles up without bound")
		}
	}
	SendResult(w, 2, Result{Verdict: NotApplied})
	for range queued {
		if f, err := frames.Read(r, MaxFrame); err != nil || f.ID != 1 {
			t.Fatalf("frame %d: %v", f.ID, err)
		}
	}
	f, err := frames.Read(r, MaxFrame)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := DecodeResult(f.Payload); err != nil || f.ID != 2 || got.Verdict != Unknown {
		t.Errorf("the response to %d is %+v (%v), want unknown to 2", f.ID, got, err)
	}
}
