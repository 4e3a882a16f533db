package rawhttp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/iotest"
	"time"

	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/tests/loopback"
)

// patience bounds every wait. It is generous, so that no test fails because the machine
// is slow.
const patience = 20 * time.Second

// parse reads one response from text, byte by byte.
func parse(text string) (Response, bool, error) {
	c := New([]string{""}, 0, patience)
	c.reader.Reset(iotest.OneByteReader(strings.NewReader(text)))
	return c.read()
}

func TestResponseIsRead(t *testing.T) {
	const body = `{"id":"1"}`
	tests := []struct {
		name, text string
		want       Response
		last       bool
	}{
		{"with body", "HTTP/1.1 201 Created\r\nContent-Length: 10\r\n\r\n" + body, Response{Status: 201, Body: []byte(body)}, false},
		{"without reason", "HTTP/1.1 409\r\nContent-Length: 0\r\n\r\n", Response{Status: 409}, false},
		{"replayed", "HTTP/1.1 201 Created\r\nIdempotent-Replayed: true\r\nContent-Length: 10\r\n\r\n" + body, Response{Status: 201, Replayed: true, Body: []byte(body)}, false},
		{"refused", "HTTP/1.1 503 Service Unavailable\r\nRetry-After: 7\r\nContent-Length: 0\r\n\r\n", Response{Status: 503, RetryAfter: 7 * time.Second}, false},
		{"not replayed", "HTTP/1.1 201 Created\r\nIdempotent-Replayed: false\r\nContent-Length: 0\r\n\r\n", Response{Status: 201}, false},
		{"names in any case, values in any space", "HTTP/1.1 201 Created\r\ncontent-length:10 \r\nIDEMPOTENT-REPLAYED:\ttrue\r\n\r\n" + body, Response{Status: 201, Replayed: true, Body: []byte(body)}, false},
		{"bare line ends", "HTTP/1.1 201 Created\nContent-Length: 10\n\n" + body, Response{Status: 201, Body: []byte(body)}, false},
		{"no content", "HTTP/1.1 204 No Content\r\n\r\n", Response{Status: 204}, false},
		{"last on its connection", "HTTP/1.1 503 Service Unavailable\r\nConnection: Close\r\nContent-Length: 0\r\n\r\n", Response{Status: 503}, true},
		{"after an interim one", "HTTP/1.1 103 Early Hints\r\nLink: </x>\r\n\r\nHTTP/1.1 201 Created\r\nContent-Length: 10\r\n\r\n" + body, Response{Status: 201, Body: []byte(body)}, false},
		{"same length twice", "HTTP/1.1 201 Created\r\nContent-Length: 10\r\nContent-Length: 10\r\n\r\n" + body, Response{Status: 201, Body: []byte(body)}, false},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			got, last, err := parse(test.text)
			if err != nil {
				t.Fatal(err)
			}
			if got.RetryAfter != test.want.RetryAfter {
				t.Errorf("read Retry-After %v; want %v", got.RetryAfter, test.want.RetryAfter)
			}
			if got.Status != test.want.Status || got.Replayed != test.want.Replayed || string(got.Body) != string(test.want.Body) || last != test.last {
				t.Errorf("read %d %v %q, last %v; want %d %v %q, last %v", got.Status, got.Replayed, got.Body, last,
					test.want.Status, test.want.Replayed, test.want.Body, test.last)
			}
		})
	}
}

func TestUnusableResponseIsRefused(t *testing.T) {
	const ok = "HTTP/1.1 200 OK\r\n"
	tests := []struct{ name, text string }{
		{"other protocol", "SSH-2.0-OpenSSH\r\n\r\n"},
		{"other version", "HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n"},
		{"status of two digits", "HTTP/1.1 20 OK\r\nContent-Length: 0\r\n\r\n"},
		{"status of four digits", "HTTP/1.1 2000 OK\r\nContent-Length: 0\r\n\r\n"},
		{"status with a sign", "HTTP/1.1 +20 OK\r\nContent-Length: 0\r\n\r\n"},
		{"no length", ok + "\r\n"},
		{"chunked", ok + "Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n"},
		{"negative length", ok + "Content-Length: -1\r\n\r\n"},
		{"length with a sign", ok + "Content-Length: +1\r\n\r\nx"},
		{"no number as length", ok + "Content-Length: ten\r\n\r\n"},
		{"two lengths", ok + "Content-Length: 1\r\nContent-Length: 2\r\n\r\nxx"},
		{"a length beyond all bounds", ok + "Content-Length: 99999999999999999999\r\n\r\n"},
		{"a length beyond ours", ok + fmt.Sprintf("Content-Length: %d\r\n\r\n", MaxBody+1)},
		{"line without colon", ok + "nonsense\r\n\r\n"},
		{"endless line", ok + "X: " + strings.Repeat("x", maxLine) + "\r\n\r\n"},
		{"endless head", ok + strings.Repeat("X: y\r\n", maxHeaders+1) + "\r\n"},
		{"endless interim responses", strings.Repeat("HTTP/1.1 102 Processing\r\n\r\n", maxHeads+1)},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			a, _, err := parse(test.text)
			if !errors.Is(err, ErrProtocol) {
				t.Errorf("read %+v, error %v; want one of protocol", a, err)
			}
		})
	}
	t.Run("bytes after its end", func(t *testing.T) {
		c := New([]string{""}, 0, patience)
		c.reader.Reset(strings.NewReader(ok + "Content-Length: 1\r\n\r\nxHTTP/1.1 200 OK\r\n"))
		if _, _, err := c.read(); !errors.Is(err, ErrProtocol) {
			t.Errorf("error %v; want one of protocol", err)
		}
	})
}

func TestCutOffResponseIsAnError(t *testing.T) {
	const whole = "HTTP/1.1 201 Created\r\nContent-Length: 10\r\n\r\n0123456789"
	for length := range len(whole) {
		a, _, err := parse(whole[:length])
		if err == nil {
			t.Fatalf("%q was read as %+v", whole[:length], a)
		}
		if errors.Is(err, ErrProtocol) {
			t.Errorf("%q is called a breach of the protocol: %v", whole[:length], err)
		}
	}
}

// get sends a GET request to a test server.
func get(t *testing.T, c *Conn, path string) (Response, error) {
	t.Helper()
	return c.Exchange(t.Context(), []byte("GET "+path+" HTTP/1.1\r\nHost: test\r\n\r\n"))
}

// serve starts a server that counts its connections.
func serve(t *testing.T, handler http.HandlerFunc) (addr string, accepted func() int) {
	t.Helper()
	var mu sync.Mutex
	connections := 0
	server := httptest.NewUnstartedServer(handler)
	server.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateNew {
			mu.Lock()
			defer mu.Unlock()
			connections++
		}
	}
	server.Start()
	t.Cleanup(server.Close)
	return server.Listener.Addr().String(), func() int {
		mu.Lock()
		defer mu.Unlock()
		return connections
	}
}

func TestConnectionIsKept(t *testing.T) {
	addr, accepted := serve(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.URL.Path) })
	c := New([]string{addr}, 0, patience)
	defer c.HangUp()
	for i := range 5 {
		path := "/" + strings.Repeat("x", 1+i*3)
		a, err := get(t, c, path)
		if err != nil || a.Status != 200 || string(a.Body) != path {
			t.Fatalf("response %+v, error %v; want 200 %s", a, err, path)
		}
	}
	if n := accepted(); n != 1 {
		t.Errorf("%d connections; want 1", n)
	}
}

func TestClosedConnectionIsRedialled(t *testing.T) {
	addr, accepted := serve(t, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/last":
			w.Header().Set("Connection", "close")
		case "/cut":
			panic(http.ErrAbortHandler)
		}
	})
	c := New([]string{addr}, 0, patience)
	defer c.HangUp()
	for _, step := range []struct {
		path  string
		fails bool
	}{{"/last", false}, {"/", false}, {"/cut", true}, {"/", false}} {
		a, err := get(t, c, step.path)
		if (err != nil) != step.fails {
			t.Fatalf("%s: response %+v, error %v", step.path, a, err)
		}
	}
	if n := accepted(); n != 3 {
		t.Errorf("%d connections; want 3", n)
	}
}

func TestNextNodeIsDialledWhenOneIsDown(t *testing.T) {
	up, _ := serve(t, func(http.ResponseWriter, *http.Request) {})
	down := loopback.Refusing(t)
	c := New([]string{up, down}, 1, patience)
	defer c.HangUp()
	_, err := get(t, c, "/")
	if !errors.Is(err, syscall.ECONNREFUSED) {
		t.Fatalf("error %v; want that of a refused dial", err)
	}
	if a, err := get(t, c, "/"); err != nil || a.Status != 200 {
		t.Errorf("response %+v, error %v; want one from the other node", a, err)
	}
}

// silent starts a server that never responds. asked receives a value for each request.
func silent(t *testing.T) (addr string, asked <-chan struct{}) {
	t.Helper()
	arrived, release := make(chan struct{}, 16), make(chan struct{})
	addr, _ = serve(t, func(http.ResponseWriter, *http.Request) {
		arrived <- struct{}{}
		<-release
	})
	t.Cleanup(func() { close(release) })
	return addr, arrived
}

func TestSilentServerTimesOut(t *testing.T) {
	addr, _ := silent(t)
	c := New([]string{addr}, 0, 50*time.Millisecond)
	_, err := get(t, c, "/")
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("error %v; want %v", err, os.ErrDeadlineExceeded)
	}
	if c.socket != nil {
		t.Error("the connection is kept: a late response would be taken for the next one's")
	}
}

func TestSilentHandshakeTimesOut(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	c := New([]string{silent.Addr().String()}, 0, 50*time.Millisecond)
	if c.File, err = cert.New(time.Now()); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if _, err := c.Exchange(ctx, nil); !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
		t.Errorf("error %v; want that of the exchange's own timeout", err)
	}
}

func TestAbortEndsAnExchange(t *testing.T) {
	addr, asked := silent(t)
	c := New([]string{addr}, 0, patience)
	result := make(chan error, 1)
	go func() {
		_, err := c.Exchange(context.Background(), []byte("GET / HTTP/1.1\r\nHost: test\r\n\r\n"))
		result <- err
	}()
	<-asked
	c.Abort()
	if err := <-result; !errors.Is(err, net.ErrClosed) {
		t.Errorf("error %v; want %v", err, net.ErrClosed)
	}
	if _, err := get(t, c, "/"); !errors.Is(err, net.ErrClosed) {
		t.Errorf("later exchange: error %v; want %v", err, net.ErrClosed)
	}
}
