// Package lossy tests how a client retries POST /create. A proxy in front of each node loses some
// responses after their resources were stored, and a tally notes what the client does next.
//
// Leader faults alone do not test that. A client that makes a new key for each try stores an order twice
// only if its node fails between the commit and the response, which is a fraction of a millisecond.
package lossy

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"strings"
	"sync"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/onced/onced/api"
	"github.com/onced/onced/cluster"
	"github.com/onced/onced/internal/rules"
	"github.com/onced/onced/wire"
)

// Proxy stands in front of one node's API.
type Proxy struct {
	Node  string // host and port
	Tally *Tally // shared by the proxies of all nodes
}

// The two ways to lose a response. Both are needed: some HTTP libraries repeat a request by themselves
// when its connection closes, so only the 504 reaches the program's own retry loop.
var (
	errHangUp         = errors.New("close the connection")
	errGatewayTimeout = errors.New("send a 504")
)

// quiet discards net/http's reports of broken connections, which every fault causes.
var quiet = log.New(io.Discard, "", 0)

// Serve serves l until l is closed. Then it closes all connections, as a node that dies does.
func (p Proxy) Serve(l net.Listener) {
	// A node closes a connection that has not had its first request within 5 s.
	transport := &http.Transport{DialContext: dial, MaxIdleConnsPerHost: 256, IdleConnTimeout: 2 * time.Second, DisableCompression: true}
	defer transport.CloseIdleConnections()
	server := &http.Server{ErrorLog: quiet, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		proxy := httputil.ReverseProxy{Transport: transport, Rewrite: p.rewrite, ErrorHandler: fail, ErrorLog: quiet, BufferPool: bufferPool{}}
		if r.Method == http.MethodPost && r.URL.Path == "/create" {
			c := readCreate(r)
			p.Tally.sent(c)
			proxy.ModifyResponse = func(res *http.Response) error {
				return p.Tally.responded(c, res.StatusCode, strings.TrimPrefix(res.Header.Get("Location"), "/resources/"))
			}
		}
		proxy.ServeHTTP(w, r)
	})}
	defer server.Close()
	_ = server.Serve(l) // it reports that l is closed
}

func dial(ctx context.Context, network, addr string) (net.Conn, error) {
	c, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return nodeConn{c}, nil
}

// nodeConn leaves it to Read to report a broken connection. A node refuses a body that is too large
// without reading it, and net/http could otherwise report the failed write instead of that 413.
type nodeConn struct{ net.Conn }

func (c nodeConn) Write(b []byte) (int, error) {
	_, _ = c.Conn.Write(b)
	return len(b), nil
}

// rewrite passes a request on as it came, with one more header. Without Via, the node would invite the Go
// library to leave HTTP for its own protocol (api/link.go), in which the proxy sees no creates.
func (p Proxy) rewrite(r *httputil.ProxyRequest) {
	r.Out.URL.Scheme, r.Out.URL.Host, r.Out.URL.RawQuery = "http", p.Node, r.In.URL.RawQuery
	for _, name := range []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto"} { // ReverseProxy removes these
		if values := r.In.Header[name]; values != nil {
			r.Out.Header[name] = values
		}
	}
	r.Out.Header.Add("Via", "1.1 onced-chaos")
}

// fail ends a request whose response is lost, or whose node has failed. A dead node sends no 502.
func fail(w http.ResponseWriter, _ *http.Request, err error) {
	if !errors.Is(err, errGatewayTimeout) {
		panic(http.ErrAbortHandler)
	}
	http.Error(w, "504 Gateway Timeout", http.StatusGatewayTimeout)
}

// readCreate reads a request as a node does, and leaves its body to be read again. It ignores errors,
// since the node refuses such a request.
func readCreate(r *http.Request) *create {
	body, _ := io.ReadAll(io.LimitReader(r.Body, cluster.MaxCommand))
	r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(body), r.Body))
	r.Header.Del("Expect") // that read has sent the client its 100 Continue
	var fields struct {
		Key  string         `json:"idempotencyKey"`
		Data jsontext.Value `json:"data"`
	}
	text, _ := wire.JSONText(body)
	_ = json.Unmarshal(text, &fields, jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
	data, _ := wire.AppendCanonical(nil, fields.Data, wire.AsSent)
	inHeader, _ := rules.ParseKey(r.Header, rules.KeyHeader)
	namespace := cmp.Or(r.URL.Query().Get("namespace"), api.DefaultNamespace)
	_, token, _ := strings.Cut(r.Header.Get("Authorization"), " onced_") // a node ignores other credentials
	return newCreate(namespace, token, cmp.Or(fields.Key, inHeader), string(data))
}

// bufferPool spares each response an allocation of 32 KiB.
type bufferPool struct{}

type buffer = [32 << 10]byte

var buffers = sync.Pool{New: func() any { return new(buffer) }}

func (bufferPool) Get() []byte  { return buffers.Get().(*buffer)[:] }
func (bufferPool) Put(b []byte) { buffers.Put((*buffer)(b)) }
