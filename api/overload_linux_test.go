package api

import (
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/internal/httpserver"
	"github.com/onced/onced/internal/shed"
	"github.com/onced/onced/internal/tests/eventually"
)

func TestOnlyALateRequestWhoseClientHasGivenUpGetsNoResponse(t *testing.T) {
	for _, tt := range []struct {
		turn          shed.Turn
		leaves, ended bool
	}{{shed.Late, true, true}, {shed.Late, false, false}, {shed.OnTime, true, false}} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		arrived, ended := make(chan struct{}), make(chan bool, 1)
		server := NewHTTPServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			close(arrived)
			eventually.True(t, "the client to leave", func() bool { return !tt.leaves || httpserver.HasClosed(r) })
			x := &exchange{ResponseWriter: w, r: r, turn: tt.turn}
			ended <- x.endIfGivenUp() && x.status == statusHungUp
		}))
		go server.Serve(httpserver.Listener(l, 1, nil))
		defer server.Close()
		conn, err := net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if _, err := io.WriteString(conn, "POST /create HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}"); err != nil {
			t.Fatal(err)
		}
		if <-arrived; tt.leaves {
			conn.SetLinger(0) // a reset
			conn.Close()
		}
		if got := <-ended; got != tt.ended {
			t.Errorf("%+v: the request was ended: %t", tt, got)
		}
	}
}

// The kernel gets a packet from such a client long after its data, as it does for each TCP keep-alive.
func TestALateRequestGetsItsResponseIfItsClientOnlyClosedItsSendingSide(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := NewHTTPServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		eventually.True(t, "the client to close", func() bool { return httpserver.HasClosed(r) })
		if x := (&exchange{ResponseWriter: w, r: r, turn: shed.Late}); !x.endIfGivenUp() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	go server.Serve(httpserver.Listener(l, 1, nil))
	defer server.Close()
	conn, err := net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := io.WriteString(conn, "POST /create HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}"); err != nil {
		t.Fatal(err)
	}
	time.AfterFunc(1500*time.Millisecond, func() { conn.CloseWrite() }) // the kernel's clock is not the fake one
	if got, err := io.ReadAll(conn); !strings.HasPrefix(string(got), "HTTP/1.1 503") {
		t.Errorf("the client gets %q, %v", got, err)
	}
}
