package system

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/internal/tests/process"
)

// haproxyConfig is the configuration for users. Tests set its addresses by the same variables.
const haproxyConfig = "../../../deploy/haproxy/haproxy.cfg"

// balancer is HAProxy in front of three nodes.
type balancer struct {
	gateway, api string // address for clients
	log          *process.Log
	process      *exec.Cmd
}

// startBalancer runs HAProxy until the test ends.
func startBalancer(t *testing.T, gateways, apis []string, environ ...string) *balancer {
	t.Helper()
	b := &balancer{gateway: freeAddr(t), api: freeAddr(t), log: &process.Log{}}
	b.process = exec.Command(haproxy(t), "-db", "-f", haproxyConfig)
	b.process.Env = append(append(os.Environ(), environ...), "ONCED_GATEWAY_BIND="+b.gateway, "ONCED_API_BIND="+b.api)
	for i := range gateways {
		b.process.Env = append(b.process.Env, fmt.Sprintf("ONCED_N%d_GATEWAY_PORT=%s", i+1, portOf(t, gateways[i])),
			fmt.Sprintf("ONCED_N%d_API_PORT=%s", i+1, portOf(t, apis[i])))
	}
	startServer(t, b.process, b.log, b.gateway, b.api)
	return b
}

func haproxy(t *testing.T) string {
	t.Helper()
	return installed(t, "haproxy", "haproxy")
}

func portOf(t *testing.T, addr string) string {
	t.Helper()
	_, port, err := net.SplitHostPort(addr)
	if err != nil {
		t.Fatal(err)
	}
	return port
}

func TestTheHAProxyConfigurationNeedsNoSettings(t *testing.T) {
	if said, err := exec.Command(haproxy(t), "-c", "-f", haproxyConfig).CombinedOutput(); err != nil || bytes.Contains(said, []byte("WARNING")) {
		t.Errorf("%v\n%s", err, said)
	}
}

// dying is a node that closes the connection after each request without a response.
func dying(t *testing.T, ready bool, requests *atomic.Int64) string {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/readyz") || r.URL.Path == "/livez" {
			if r.URL.Path == "/readyz" && !ready {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
			return
		}
		requests.Add(1)
		_, _ = io.Copy(io.Discard, r.Body)
		panic(http.ErrAbortHandler)
	}))
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

// noneReady matches what HAProxy logs when the last ready node of a backend goes down.
func noneReady(backend string) *regexp.Regexp {
	return regexp.MustCompile(`Server ` + backend + `/n\d is DOWN.* 0 active and`)
}

// awaitNoneReady waits until HAProxy has seen that no node is ready.
func (b *balancer) awaitNoneReady(t *testing.T) {
	t.Helper()
	eventually.True(t, "HAProxy to see that no node is ready", func() bool {
		return noneReady("gateways").MatchString(b.log.String()) && noneReady("apis").MatchString(b.log.String())
	})
}

func TestWhatHAProxySendsAgainWhenANodeDiesOfIt(t *testing.T) {
	t.Run("ready", func(t *testing.T) { testWhatHAProxySendsAgain(t, true) })
	t.Run("not ready", func(t *testing.T) { testWhatHAProxySendsAgain(t, false) })
}

func testWhatHAProxySendsAgain(t *testing.T, ready bool) {
	const once, atGateways, again = 1, 4, 10 // tries
	var requests atomic.Int64
	var nodes []string
	for range 3 {
		nodes = append(nodes, dying(t, ready, &requests))
	}
	b := startBalancer(t, nodes, nodes)
	if !ready {
		b.awaitNoneReady(t)
	}
	for name, tc := range map[string]struct {
		to, method, path, key string
		body                  io.Reader
		want                  int64
	}{
		"POST with a key":                   {b.gateway, "POST", "/charges", "k", strings.NewReader(`{}`), atGateways},
		"PATCH with a key":                  {b.gateway, "PATCH", "/charges", "k", strings.NewReader(`{}`), atGateways},
		"a key and no body":                 {b.gateway, "POST", "/charges", "k", nil, atGateways},
		"a key and much of a body":          {b.gateway, "POST", "/charges", "k", strings.NewReader(strings.Repeat("x", 40<<10)), atGateways},
		"a key and a body in chunks":        {b.gateway, "POST", "/charges", "k", io.MultiReader(strings.NewReader(`{`), strings.NewReader(`}`)), atGateways},
		"a key and more than can be held":   {b.gateway, "POST", "/charges", "k", strings.NewReader(strings.Repeat("x", 100<<10)), once},
		"a key on an unlisted path":         {b.gateway, "PATCH", "/charges/1", "k", strings.NewReader(`{}`), once},
		"POST without a key":                {b.gateway, "POST", "/charges", "", strings.NewReader(`{}`), once},
		"PUT with a key that onced ignores": {b.gateway, "PUT", "/charges", "k", strings.NewReader(`{}`), once},
		"GET":                               {b.gateway, "GET", "/charges", "", nil, atGateways},
		"create":                            {b.api, "POST", "/create", "", strings.NewReader(`{}`), again},
		"claim":                             {b.api, "POST", "/v1/keys/k%2F1/claim", "", strings.NewReader(`{}`), again},
		"complete":                          {b.api, "POST", "/v1/keys/k/complete", "", strings.NewReader(`{}`), again},
		"cancel":                            {b.api, "POST", "/v1/keys/k/cancel", "", strings.NewReader(`{}`), again},
		"resolve, which an operator does":   {b.api, "POST", "/v1/keys/k/resolve", "", strings.NewReader(`{}`), once},
		"change of the cluster":             {b.api, "POST", "/v1/cluster/transfer", "", strings.NewReader(`{}`), once},
		"look at a key":                     {b.api, "GET", "/v1/keys/k", "", nil, again},
	} {
		t.Run(name, func(t *testing.T) {
			requests.Store(0)
			r, err := http.NewRequestWithContext(t.Context(), tc.method, "http://"+tc.to+tc.path, tc.body)
			if err != nil {
				t.Fatal(err)
			}
			if tc.key != "" {
				r.Header.Set("Idempotency-Key", tc.key)
			}
			r.GetBody = nil // otherwise net/http may resend it by itself
			r.Close = true
			res, err := client.Do(r)
			if err == nil {
				res.Body.Close()
				if res.StatusCode < 500 {
					t.Errorf("status %d from nodes that do not respond", res.StatusCode)
				}
			}
			if got := requests.Load(); got != tc.want {
				t.Errorf("sent %d times; want %d", got, tc.want)
			}
		})
	}
}

func TestHAProxyTriesAnotherNodeWhereNoneListens(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {}))
	t.Cleanup(server.Close)
	nodes := []string{loopback.Refusing(t), server.Listener.Addr().String(), loopback.Refusing(t)}
	b := startBalancer(t, nodes, nodes)
	for range 20 {
		res, err := client.Post("http://"+b.gateway+"/charges", "application/json", strings.NewReader(`{}`))
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		if res.StatusCode != http.StatusOK {
			t.Errorf("POST without a key: %d", res.StatusCode)
		}
	}
}

// HAProxy sends a request again after a node's 425, but not after that of the service.
func TestHAProxyPassesOnA425OfTheService(t *testing.T) {
	var requests atomic.Int64
	server := httptest.NewServer(respond.WithFailover(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/early" {
			requests.Add(1)
			w.WriteHeader(http.StatusTooEarly)
		}
	}), func() bool { return false }))
	t.Cleanup(server.Close)
	nodes := slices.Repeat([]string{server.Listener.Addr().String()}, 3)
	res, err := client.Get("http://" + startBalancer(t, nodes, nodes).gateway + "/early")
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	if res.StatusCode != http.StatusTooEarly || requests.Load() != 1 || res.Header.Get(protocol.FailoverHeader) != "" {
		t.Errorf("status %d with %v after %d requests", res.StatusCode, res.Header, requests.Load())
	}
}

// TestHAProxyServesThroughNodesThatAreNotReady has no quorum. Requests that need none must still
// be served.
func TestHAProxyServesThroughNodesThatAreNotReady(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/readyz" {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	t.Cleanup(server.Close)
	nodes := []string{loopback.Refusing(t), server.Listener.Addr().String(), loopback.Refusing(t)}
	b := startBalancer(t, nodes, nodes)
	b.awaitNoneReady(t)
	for _, addr := range []string{b.gateway, b.api} {
		eventually.True(t, "a response through "+addr, func() bool {
			res, err := client.Get("http://" + addr + "/charges/1")
			if err != nil {
				return false
			}
			res.Body.Close()
			return res.StatusCode == http.StatusOK
		})
	}
}

// TestHAProxyServesThroughNodesThatAreSlow: on a busy machine, every check may take too long.
func TestHAProxyServesThroughNodesThatAreSlow(t *testing.T) {
	t.Parallel()
	var checks atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/charges/1" {
			time.Sleep(1500 * time.Millisecond)
		}
		if r.URL.Path == "/livez" {
			checks.Add(1)
		}
	}))
	t.Cleanup(server.Close)
	nodes := []string{server.Listener.Addr().String(), loopback.Refusing(t), loopback.Refusing(t)}
	b := startBalancer(t, nodes, nodes)
	b.awaitNoneReady(t)
	eventually.True(t, "the checks of gateway and API", func() bool { return checks.Load() >= 2 })
	for _, addr := range []string{b.gateway, b.api} {
		res, err := client.Get("http://" + addr + "/charges/1")
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		if res.StatusCode != http.StatusOK {
			t.Errorf("through %s: %d", addr, res.StatusCode)
		}
	}
}
