package httpserver

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/protocol"
)

// secureAt serves, over TLS, whether each request has come over TLS.
func secureAt(t *testing.T, migration bool) (addr string, trusted *tls.Config) {
	t.Helper()
	f, err := cert.New(time.Now())
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "onced.pem")
	if err := f.Create(path); err != nil {
		t.Fatal(err)
	}
	k, err := cert.Open(cert.Config{File: path, Node: "n1", Migration: migration, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.TLS != nil && r.TLS.HandshakeComplete)
	})}
	served := make(chan error, 1)
	go func() {
		served <- server.Serve(Listener(l, 8, func(c net.Conn) *cert.Conn { return k.ClientConn("api", c) }))
	}()
	t.Cleanup(func() {
		server.Close()
		<-served
		k.Close()
	})
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(f.Trusted())
	return l.Addr().String(), &tls.Config{RootCAs: roots, ServerName: "127.0.0.1"}
}

// ask sends a request over conn and returns the response.
func ask(t *testing.T, conn net.Conn, request string) (status int, body string) {
	t.Helper()
	_, _ = io.WriteString(conn, request) // a client that is refused may get the response before it has sent all
	res, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return res.StatusCode, string(b)
}

const plainGet = "GET / HTTP/1.1\r\nHost: x\r\n\r\n"

func TestASecurePortRespondsInWhatItIsAsked(t *testing.T) {
	for _, test := range []struct {
		migration bool
		status    int
		problem   string
	}{{false, 400, "this port speaks TLS: use https://"}, {true, 200, ""}} {
		addr, trusted := secureAt(t, test.migration)
		status, body := ask(t, dial(t, addr), plainGet)
		if want := string(protocol.BadRequest.With(test.problem).JSON()); test.problem != "" && body != want || test.problem == "" && body != "false" || status != test.status {
			t.Errorf("plain text, migration %v: %d %s", test.migration, status, body)
		}
		secure := tls.Client(dial(t, addr), trusted)
		if status, body := ask(t, secure, plainGet); status != 200 || body != "true" {
			t.Errorf("TLS, migration %v: %d %s", test.migration, status, body)
		}
	}
}
