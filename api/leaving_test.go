package api

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
)

// leave sends a claim. While the cluster decides on it, end closes the connection or one side of it.
// leave returns what the client can still read.
func (s *service) leave(end func(*net.TCPConn) error) string {
	s.t.Helper()
	requests, begun, over := make(chan *http.Request, 1), make(chan struct{}), make(chan struct{})
	addr := s.listen(func(server *http.Server) {
		server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			defer close(over)
			requests <- r
			s.handler.ServeHTTP(w, r)
		})
	})
	s.node.inBegin = func() { close(begun); <-(<-requests).Context().Done() }
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		s.t.Fatal(err)
	}
	defer conn.Close()
	fmt.Fprint(conn, "POST /v1/keys/k/claim HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}")
	<-begun
	if err := end(conn.(*net.TCPConn)); err != nil {
		s.t.Fatal(err)
	}
	response, _ := io.ReadAll(conn) // an error if nothing is open
	<-over
	s.node.inBegin = nil
	return string(response)
}

func TestWhoClosesItsSendingSideGetsItsClaim(t *testing.T) {
	s := newService(t)
	if response := s.leave((*net.TCPConn).CloseWrite); !strings.HasPrefix(response, "HTTP/1.1 201 ") || !strings.HasSuffix(response, `"repeated":false}`) {
		t.Errorf("response %q", response)
	}
	s.post("complete", `{"fence":1,"response":{"status":200}}`).wants(200)
}

func TestAClaimWhoseClientHasGoneIsTakenBack(t *testing.T) {
	s := newService(t)
	s.leave((*net.TCPConn).Close)
	if fence := s.post("claim", "").fence(); fence != 2 {
		t.Errorf("fence %d, want that of a second claim", fence)
	}
	if got := s.send("GET", "/metrics", "").wants(200).body; !strings.Contains(got, `status="499"} 1`) {
		t.Errorf("it is not counted as hung up:\n%s", got)
	}
}

func TestWhatWasAskedForIsDoneThoughTheClientMayHaveGone(t *testing.T) {
	s := newService(t)
	s.gone = true
	s.every(func(a *response) {
		t.Helper()
		if a.status >= 500 {
			t.Errorf("status %d: %s", a.status, a.body)
		}
	})
}
