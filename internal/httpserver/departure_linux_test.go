package httpserver

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"io"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/tests/eventually"
)

// departures is a server that handles each request only once its client has closed its sending side, as after a pause.
type departures struct {
	addr    string
	trusted *tls.Config // nil for plain text
	left    chan bool   // what HasLeft said
}

func serveDepartures(t *testing.T, secure bool) *departures {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	d := &departures{addr: l.Addr().String(), left: make(chan bool, 1)}
	var port SecurePort
	if secure {
		port, d.trusted = testPort(t)
	}
	server := &http.Server{ConnContext: ConnContext, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// Nothing reads the body, so net/http does not watch the connection, and only the kernel can tell.
		eventually.True(t, "the client to close", func() bool { return HasClosed(r) })
		d.left <- HasLeft(r)
		_, _ = io.WriteString(w, "served")
	})}
	go server.Serve(Listener(l, 8, port))
	t.Cleanup(func() { server.Close() })
	return d
}

func testPort(t *testing.T) (SecurePort, *tls.Config) {
	f, err := cert.New(time.Now())
	path := filepath.Join(t.TempDir(), "onced.pem")
	if err != nil || f.Create(path) != nil {
		t.Fatal("no cluster file:", err)
	}
	k, err := cert.Open(cert.Config{File: path, Node: "n1", Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(k.Close)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(f.Trusted())
	return func(c net.Conn) *cert.Conn { return k.ClientConn("api", c) }, &tls.Config{RootCAs: roots, ServerName: "127.0.0.1"}
}

func (d *departures) send(t *testing.T) (conn net.Conn, tcp *net.TCPConn) {
	conn = dial(t, d.addr)
	tcp = conn.(*net.TCPConn)
	if d.trusted != nil {
		conn = tls.Client(tcp, d.trusted)
	}
	if _, err := io.WriteString(conn, "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}"); err != nil {
		t.Fatal(err)
	}
	return conn, tcp
}

func TestAClientThatHasLeftDiffersFromOneThatStillReads(t *testing.T) {
	for _, secure := range []bool{false, true} {
		d := serveDepartures(t, secure)
		conn, _ := d.send(t)
		conn.Close()
		if !<-d.left {
			t.Errorf("TLS %t: a client that has closed its connection is still there", secure)
		}

		conn, tcp := d.send(t)
		if err := tcp.CloseWrite(); err != nil {
			t.Fatal(err)
		}
		if <-d.left {
			t.Errorf("TLS %t: a client that has closed only its sending side has left", secure)
		}
		res, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Fatalf("TLS %t: %v", secure, err)
		}
		if body, err := io.ReadAll(res.Body); string(body) != "served" || res.Proto != "HTTP/1.1" {
			t.Errorf("TLS %t: %s %q, %v", secure, res.Proto, body, err)
		}
	}
}

func TestAHandshakeThatCannotFinishIsNotBegun(t *testing.T) {
	port, trusted := testPort(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	tcp := dial(t, l.Addr().String()).(*net.TCPConn)
	_ = tls.Client(impatient{tcp}, trusted).Handshake()
	accepted, err := Listener(l, 1, port).Accept()
	if err != nil {
		t.Fatal(err)
	}
	conn := accepted.(*secureConn)
	defer conn.Close()
	eventually.True(t, "the client to close", func() bool { return stateOf(conn.client.tcp).closed })
	if conn.handshakeOnce() == nil || firstByte(conn.client.tcp) != cert.RecordHandshake {
		t.Error("the greeting of a client that has left was read")
	}
}

// impatient closes its sending side instead of waiting for a response.
type impatient struct{ *net.TCPConn }

func (c impatient) Read([]byte) (int, error) {
	_ = c.CloseWrite()
	return 0, io.EOF
}
