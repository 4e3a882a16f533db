package pool

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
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
		t.Error("the request was answered")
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

// TestASlowAnswerEndsOneIdleConnection: there are two when it has taken 50 ms.
func TestASlowAnswerEndsOneIdleConnection(t *testing.T) {
	p := New(time.Hour)
	t.Cleanup(p.Cut)
	var come, answered sync.WaitGroup
	come.Add(3)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		come.Done()
		come.Wait()
		if r.URL.Path == "/slow" {
			time.Sleep(2 * p.CloseIdleAfter)
		}
		fmt.Fprint(w, "ok") // with a body, a connection is not idle before Send has returned
	}))
	t.Cleanup(server.Close)
	for _, path := range []string{"/", "/", "/slow"} {
		answered.Go(func() { p.post(t, server.URL+path) })
	}
	answered.Wait()
	for began := time.Now(); p.Idle() < 2; time.Sleep(time.Millisecond) {
		if time.Since(began) > 5*time.Second {
			t.Fatalf("of 3 connections, %d are left", p.Idle())
		}
	}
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
	l := listen(t)
	go serveOneByOne(tls.NewListener(l, &tls.Config{Certificates: model.TLS.Certificates}), nil)
	p := New(time.Hour)
	p.TLS = func() *tls.Config { return model.Client().Transport.(*http.Transport).TLSClientConfig }
	t.Cleanup(p.Cut)
	for range 3 { // one after another: each comes while the last connection rests
		p.post(t, "https://"+l.Addr().String())
	}
}

func TestAServerWithOneWorkerStarvesNobody(t *testing.T) {
	l, slow := listen(t), make(chan struct{})
	go serveOneByOne(l, slow)
	p := New(time.Hour)
	p.Lifetime = 500 * time.Millisecond
	t.Cleanup(p.Cut)
	send := func(path string) { p.post(t, "http://"+l.Addr().String()+path) }
	for range 3 { // one after another: each comes while the last connection rests
		send("/")
	}

	// Two at once. Then the connection of the first is used again and again.
	var first, second sync.WaitGroup
	first.Go(func() { send("/slow") })
	for p.Busy.Load() == 0 {
		time.Sleep(time.Millisecond)
	}
	answered := make(chan struct{})
	second.Go(func() { send("/"); close(answered) })
	time.Sleep(2 * p.CloseIdleAfter)
	close(slow)
	first.Wait()
	for began := time.Now(); ; {
		select {
		case <-answered:
			return
		case <-time.After(2 * p.RestFor):
			send("/")
		}
		if time.Since(began) > time.Minute {
			t.Fatal("one request is never read")
		}
	}
}
