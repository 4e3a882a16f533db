package gateway

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// reset closes a connection with a TCP reset.
func reset(t *testing.T, c net.Conn) {
	t.Helper()
	if over, ok := c.(*tls.Conn); ok {
		c = over.NetConn()
	}
	if err := c.(*net.TCPConn).SetLinger(0); err != nil {
		t.Error(err)
	}
	c.Close()
}

// secureUpstream starts server with TLS, as the upstream of the first gateway.
func (g *rig) secureUpstream(server *httptest.Server) {
	g.t.Helper()
	server.StartTLS()
	at, err := url.Parse(server.URL)
	if err != nil {
		g.t.Fatal(err)
	}
	g.gateways[0].upstreams.Instances[0].URL = at
	g.gateways[0].upstreams.Instances[0].Pool.TLS = func() *tls.Config { return server.Client().Transport.(*http.Transport).TLSClientConfig }
}

// TestATLSUpstreamThatDiesInTheMiddleOfAResponseWithoutLength tries an upstream that ends its
// responds with close_notify, and one that ends like a killed process.
func TestATLSUpstreamThatDiesInTheMiddleOfAResponseWithoutLength(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) { c.Default.MaxResponse = 100 })
		g.secureUpstream(virtual.NewUnstartedServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			conn, _, err := http.NewResponseController(w).Hijack()
			if err != nil {
				t.Error(err)
				return
			}
			fmt.Fprint(conn, "HTTP/1.1 200 OK\r\nConnection: close\r\n")
			if length := r.URL.Query().Get("length"); length != "" {
				fmt.Fprint(conn, "Content-Length: ", length, "\r\n")
			}
			fmt.Fprint(conn, "\r\n", r.Header.Get("X-Body"))
			if r.URL.Path == "/dies" {
				conn = conn.(*tls.Conn).NetConn()
			}
			conn.Close()
		})))
		long := strings.Repeat("x", 1000)
		g.send(0, post("/ends", "ends", "", "X-Body", "whole")).wants(200).wantsBody("whole")
		g.send(0, post("/ends", "ends", "", "X-Body", "whole")).wants(200).replay().wantsBody("whole")
		g.send(0, post("/ends", "ends-long", "", "X-Body", long)).wants(200).wantsBody(long)
		g.send(0, post("/dies", "dies", "", "X-Body", "half")).wantsProblem(504, "outcome-unknown")
		g.send(0, post("/dies", "dies", "", "X-Body", "half")).wantsProblem(409, "outcome-unknown")
		if a := g.send(0, post("/dies", "dies-long", "", "X-Body", long)); a.status != 200 || a.err == nil {
			t.Errorf("the client takes %d and %d bytes for a whole response", a.status, len(a.body))
		}
		// A response with a length or chunks needs no close_notify. If a request is passed through, any
		// end counts, as it does for browsers.
		g.send(0, post("/dies?length=5", "length", "", "X-Body", "whole")).wants(200).wantsBody("whole")
		g.send(0, post("/dies", "", "", "X-Body", "half")).wants(200).wantsBody("half")
	})
}

// When crypto/tls writes close_notify, that fails, and it must fail at once.
func TestATLSUpstreamThatBreaksConnectionsHoldsNobodyUp(t *testing.T) {
	t.Parallel()
	g := startTCPRig(t, nil)
	idle := make(chan net.Conn, 10)
	var states sync.Map // of each connection
	server := virtual.NewUnstartedServer(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "ok") }))
	server.Config.ConnState = func(c net.Conn, state http.ConnState) {
		states.Store(c, state)
		if state == http.StateIdle {
			idle <- c
		}
	}
	g.secureUpstream(server)
	for i := range 10 {
		r := g.send(0, post("/x", fmt.Sprintf("k%d", i), "x"))
		if r.status == http.StatusGatewayTimeout {
			continue // the request was sent before the gateway noticed that the connection had ended
		}
		r.wants(200).wantsBody("ok")
		conn := receive(t, idle)
		closed := func() bool { state, _ := states.Load(conn); return state == http.StateClosed }
		if g.awaitRest(closed) {
			reset(t, conn)
		}
	}
}

// endTunnel switches the protocol, and then ends the connection.
func endTunnel(w http.ResponseWriter, _ *http.Request) {
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		panic(err)
	}
	_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
	conn.Close()
}

// The service has ended its side of the tunnel. The client sends nothing, and does not close.
func TestASilentTunnelDoesNotKeepTheGatewayFromStopping(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, nil)
		g.replaceUpstream(http.HandlerFunc(endTunnel))
		conn, _ := g.dial(0)
		fmt.Fprint(conn, "POST /switch HTTP/1.1\r\nHost: x\r\nIdempotency-Key: k\r\nConnection: Upgrade\r\nUpgrade: echo\r\nContent-Length: 0\r\n\r\n")
		if response, err := io.ReadAll(conn); err != nil || !bytes.HasPrefix(response, []byte("HTTP/1.1 101 ")) {
			t.Fatalf("%q, %v", response, err)
		}
		stopped := make(chan struct{})
		go func() {
			defer close(stopped)
			g.gateways[0].Close()
		}()
		select {
		case <-stopped:
		case <-time.After(patience):
			t.Error("the gateway waits for the client")
			conn.Close()
			<-stopped
		}
	})
}

// A client that keeps sending notices it.
func TestATunnelEndsWithTheUpstream(t *testing.T) {
	t.Parallel()
	g := startTCPRig(t, nil)
	g.replaceUpstream(http.HandlerFunc(endTunnel))
	for _, header := range []string{"", "Idempotency-Key: k\r\n"} {
		conn, in := g.dial(0)
		fmt.Fprintf(conn, "POST /switch HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: echo\r\n%sContent-Length: 0\r\n\r\n", header)
		if res, err := http.ReadResponse(in, nil); err != nil || res.StatusCode != 101 {
			t.Fatalf("%+v, %v", res, err)
		}
		eventually.True(t, "the tunnel to end", func() bool {
			_, err := conn.Write([]byte("x"))
			return err != nil && g.gateways[0].inFlight.Load() == 0
		})
		conn.Close()
	}
}
