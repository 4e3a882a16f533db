package httpserver

import (
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/onced/onced/internal/shed"
)

// serveAt serves h to one connection at a time, and returns its address.
func serveAt(t *testing.T, h http.Handler) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: h}
	served := make(chan error, 1)
	go func() { served <- server.Serve(Listener(l, 1, nil)) }()
	t.Cleanup(func() {
		server.Close()
		<-served
	})
	return l.Addr().String()
}

func dial(t *testing.T, addr string) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	if err := conn.SetDeadline(time.Now().Add(30 * time.Second)); err != nil {
		t.Fatal(err)
	}
	return conn
}

func TestOneConnectionTooManyWaits(t *testing.T) {
	addr := serveAt(t, http.NotFoundHandler())
	first, second := dial(t, addr), dial(t, addr)
	if status, _ := ask(t, first, plainGet); status != 404 {
		t.Fatal(status)
	}
	if _, err := io.WriteString(second, plainGet); err != nil {
		t.Fatal(err)
	}
	_ = second.SetReadDeadline(time.Now().Add(200 * time.Millisecond))
	if _, err := second.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("while one connection is open, a read of the second one ends with the error %v, want a timeout", err)
	}
	first.Close()
	_ = second.SetReadDeadline(time.Now().Add(30 * time.Second))
	if status, _ := ask(t, second, ""); status != 404 { // its request is already sent
		t.Errorf("after it the other gets %d", status)
	}
}

func TestAConnectionEndsOneDirection(t *testing.T) {
	raw, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := Listener(raw, 1, nil)
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	served, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer served.Close()
	if err := served.(interface{ CloseWrite() error }).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if b, err := io.ReadAll(client); len(b) > 0 || err != nil {
		t.Errorf("the client reads %q, %v, want the end", b, err)
	}
	b := make([]byte, 1)
	if _, err := client.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(served, b); err != nil || b[0] != 'x' {
		t.Errorf("the other direction: %q, %v", b, err)
	}
}

// flood is a listener whose accept queue is never empty.
type flood struct{ net.Listener }

func (flood) Accept() (net.Conn, error) { return nil, nil }

func TestAFloodOfConnectionsWaitsWhereTheNodeSeesIt(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // the CPU is what they wait for
	const connections = 4096
	l, gate := Listener(flood{}, connections, nil), shed.NewGate(1)
	var requests sync.WaitGroup
	defer requests.Wait()
	for range connections {
		if _, err := l.Accept(); err != nil {
			t.Fatal(err)
		}
		requests.Go(func() { gate.AwaitTurn() })
	}
	if waiting := gate.Waiting(); waiting < connections/8 {
		t.Errorf("%d of %d requests wait at the gate: the others were accepted only as fast as they were served", waiting, connections)
	}
}
