package httppool

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// endless is a body without an end.
type endless struct{}

func (endless) Read(p []byte) (int, error) { return len(p), nil }

func TestAnUploadEndsWithItsConnection(t *testing.T) {
	l := listen(t)
	go func() {
		if c, err := l.Accept(); err == nil {
			_, _ = io.ReadFull(c, make([]byte, 1<<20))
			c.Close()
		}
	}()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+l.Addr().String(), endless{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := New(time.Minute).Send(r); err == nil {
		t.Error("the request got a response")
	}
}

func listen(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

func (p *Pool) post(t *testing.T, url string) {
	r, err := http.NewRequest(http.MethodPost, url, nil)
	if err != nil {
		t.Error(err)
		return
	}
	res, err := p.Send(r)
	if err != nil {
		t.Error(err)
		return
	}
	defer res.Body.Close()
	_, _ = io.Copy(io.Discard, res.Body)
}

// pipes is a listener whose connections are in memory. With it a test can run in a synctest bubble, where
// the pool's timers fire in their order, however busy the machine is.
type pipes chan net.Conn

func (l pipes) Addr() net.Addr { return new(net.TCPAddr) }
func (l pipes) Close() error   { close(l); return nil }

func (l pipes) Accept() (net.Conn, error) {
	if conn, ok := <-l; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

// overPipes returns a pool whose idle connections last for an hour, and the listener to which it connects.
func overPipes(t *testing.T) (*Pool, pipes) {
	p, l := New(time.Hour), make(pipes, 8)
	p.Dial = func(context.Context, string, string) (net.Conn, error) {
		ours, theirs := net.Pipe()
		l <- theirs
		return ours, nil
	}
	t.Cleanup(p.Cut)
	return p, l
}

// TestASlowResponseEndsOneIdleConnection: there are two when it has taken 50 ms.
func TestASlowResponseEndsOneIdleConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, l := overPipes(t)
		var come, responded sync.WaitGroup
		come.Add(3)
		server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			come.Done()
			come.Wait()
			if r.URL.Path == "/slow" {
				time.Sleep(4 * p.CloseIdleAfter)
			}
			fmt.Fprint(w, "ok")
		})}
		go func() { _ = server.Serve(l) }()
		defer server.Close()
		for _, path := range []string{"/", "/", "/slow"} {
			responded.Go(func() { p.post(t, "http://shop:80"+path) })
		}
		responded.Wait()
		time.Sleep(2 * p.RestFor)
		if p.Idle() != 2 {
			t.Errorf("of 3 connections, %d are left", p.Idle())
		}
	})
}

func TestAConnectionThatEndsWhenItIsTakenIsNotBusy(t *testing.T) {
	p, conn := New(time.Hour), new(net.TCPConn)
	c := &connection{Conn: conn, pool: p}
	c.Close()
	c.begin()
	if n := p.Busy.Load(); n != 0 {
		t.Errorf("%d requests are in flight", n)
	}
}

// serveOneByOne accepts a connection once the one before has ended. It reads "/slow" and then waits
// for slow.
func serveOneByOne(l net.Listener, slow <-chan struct{}) {
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		for in := bufio.NewReader(conn); ; {
			r, err := http.ReadRequest(in)
			if err != nil {
				break
			}
			if r.URL.Path == "/slow" {
				<-slow
			}
			fmt.Fprint(conn, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
		}
		conn.Close()
	}
}

// TestAServerWithOneWorkerAndTLS: a new connection gets no TLS before the last one has ended.
func TestAServerWithOneWorkerAndTLS(t *testing.T) {
	model := httptest.NewTLSServer(nil) // for its certificate
	model.Close()
	synctest.Test(t, func(t *testing.T) {
		p, l := overPipes(t)
		defer l.Close()
		// A pipe has no buffer for session tickets, which the client reads only after it has written.
		go serveOneByOne(tls.NewListener(l, &tls.Config{Certificates: model.TLS.Certificates, SessionTicketsDisabled: true}), nil)
		p.TLS = func() *tls.Config { return model.Client().Transport.(*http.Transport).TLSClientConfig }
		for range 3 { // one after another: each comes while the last connection rests
			p.post(t, "https://127.0.0.1:443")
		}
	})
}

func TestAServerWithOneWorkerStarvesNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, l := overPipes(t)
		defer l.Close()
		slow := make(chan struct{})
		go serveOneByOne(l, slow)
		send := func(path string) { p.post(t, "http://shop:80"+path) }
		began := time.Now()
		for range 3 { // one after another: each comes while the last connection rests
			send("/")
		}
		if took := time.Since(began); took != 2*p.CloseIdleAfter {
			t.Errorf("three requests took %v", took)
		}

		// Two at once. Then the connection of the first is used again and again.
		time.Sleep(2 * p.RestFor)
		var first sync.WaitGroup
		first.Go(func() { send("/slow") })
		synctest.Wait()
		responded := make(chan struct{})
		go func() { send("/"); close(responded) }()
		time.Sleep(2 * p.CloseIdleAfter)
		close(slow)
		first.Wait()
		for time.Since(began) < 2*p.Lifetime {
			select {
			case <-responded:
				return
			case <-time.After(2 * p.RestFor):
				send("/")
			}
		}
		t.Errorf("a request was still waiting after %v", time.Since(began))
		<-responded
	})
}
