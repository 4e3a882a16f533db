package httpserver

import (
	"io"
	"log/slog"
	"net"
	"net/http/httptest"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/jsonbody"
	"github.com/onced/onced/internal/tests/scheduler"
)

func TestLargeBodiesLetRequestsRun(t *testing.T) {
	body := make([]byte, 8<<20)
	for name, job := range map[string]func(){
		"parsing": func() { jsonbody.NewParseBudget(1).Do(len(body), func() {}) },
		"sending": func() { _, _ = WritePieces(httptest.NewRecorder(), body, time.Minute) },
	} {
		if passes := scheduler.Passes(job); passes < 16 {
			t.Errorf("%s allowed %d passes of the scheduler", name, passes)
		}
	}
}

// eagerClients is a listener at which a client always waits, whose request has arrived.
type eagerClients struct{ net.Listener }

func (eagerClients) Accept() (net.Conn, error) {
	client, server := net.Pipe()
	go func() {
		defer client.Close()
		_, _ = io.WriteString(client, plainGet)
	}()
	return server, nil
}

// Beside an import, a pass takes 10 to 20 ms. With one handshake in each, 150 callers a second would time out.
func TestManyHandshakesFitIntoOnePassOfTheScheduler(t *testing.T) {
	if passes := passesOfHandshakes(t, false); passes > handshakes/4 {
		t.Errorf("%d handshakes took %d passes", handshakes, passes)
	}
}

func TestInAnOverloadEachHandshakeLetsRequestsRun(t *testing.T) {
	if passes := passesOfHandshakes(t, true); passes < handshakes/2 {
		t.Errorf("%d handshakes took %d passes", handshakes, passes)
	}
}

const handshakes = 800

// passesOfHandshakes returns how many passes of the scheduler a node needs for the handshakes of clients that come at once.
func passesOfHandshakes(t *testing.T, overloaded bool) int {
	t.Helper()
	f, err := cert.New(time.Now())
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "onced.pem")
	if err := f.Create(path); err != nil {
		t.Fatal(err)
	}
	// In a migration, the handshake ends at the first byte of plain text. So it uses up no time slices, which would add passes.
	k, err := cert.Open(cert.Config{File: path, Node: "n1", Migration: true, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	l := NodeListener(eagerClients{}, handshakes, func(c net.Conn) *cert.Conn { return k.ClientConn("api", c) }, func() bool { return overloaded })
	return scheduler.Passes(func() {
		var serving sync.WaitGroup
		for range handshakes {
			conn, _ := l.Accept()
			serving.Go(func() {
				defer conn.Close()
				if request, err := io.ReadAll(conn); string(request) != plainGet {
					t.Errorf("read %q, %v", request, err)
				}
			})
		}
		serving.Wait()
	})
}
