package system

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
)

// balancers start each supplied file in front of gateways, and return the address for clients. ready
// has the addresses of their /readyz.
var balancers = map[string]func(t *testing.T, gateways, ready []string) string{
	"HAProxy": func(t *testing.T, gateways, ready []string) string { return balanceOwn(t, gateways, ready).gateway },
	"nginx":   func(t *testing.T, gateways, _ []string) string { return startNginx(t, gateways) },
	"Caddy":   func(t *testing.T, gateways, _ []string) string { return startCaddy(t, gateways) },
}

// edited returns the text of a file. edits are pairs of a text that it must contain, and the replacement.
func edited(t *testing.T, path string, edits ...string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for edit := range slices.Chunk(edits, 2) {
		if !strings.Contains(string(text), edit[0]) {
			t.Fatalf("%s does not contain %s", path, edit[0])
		}
	}
	return strings.NewReplacer(edits...).Replace(string(text))
}

// sendOnce sends a request from a page of shop.example. It uses a new connection, on which net/http repeats nothing.
func sendOnce(t *testing.T, method, url, key string, body io.Reader) (status int, _ http.Header, text string) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), method, url, body)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Origin", "https://shop.example")
	if key != "" {
		r.Header.Set("Idempotency-Key", key)
	}
	res, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: client.Timeout}).Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	all, _ := io.ReadAll(res.Body)
	return res.StatusCode, res.Header, string(all)
}

func TestAWriteIsSentAgainOnlyWithAKeyOnAListedPath(t *testing.T) {
	t.Parallel()
	const most = 4 // one try for each gateway, and the last try
	for name, start := range balancers {
		t.Run(name, func(t *testing.T) {
			var requests atomic.Int64
			gateways := []string{dying(t, true, &requests), dying(t, true, &requests), dying(t, true, &requests)}
			url := "http://" + start(t, gateways, gateways)
			for range 6 { // so that there are connections to reuse
				sendOnce(t, http.MethodPost, url+"/livez", "", nil)
			}
			for _, tc := range []struct {
				path, key, body string
				again           bool
			}{
				{"/refunds", "k", "", false},
				{"/refunds", "k", "{}", false},
				{"/charges/7/refund", "k", "{}", false},
				{"/v2/charges", "k", "{}", false},
				{"/refunds?/charges", "k", "{}", false},
				{"/Charges", "k", "{}", false},
				{"/charges", "", "{}", false},
				{"/charges?lang=en", "k", "{}", true},
			} {
				requests.Store(0)
				status, _, _ := sendOnce(t, http.MethodPost, url+tc.path, tc.key, strings.NewReader(tc.body))
				if n := requests.Load(); n == 0 || n > 1 != tc.again || n > most || status != http.StatusBadGateway {
					t.Errorf("%+v was sent %d times, and got %d", tc, n, status)
				}
			}
		})
	}
}

// Caddy is missing, as its file sets no timeout for responses.
func TestASlowRequestIsNotSentAgain(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(t *testing.T, gateways []string) string{
		"HAProxy": func(t *testing.T, gateways []string) string {
			return balanceOwn(t, gateways, gateways, "timeout server 120s", "timeout server 240ms").gateway
		},
		"nginx": func(t *testing.T, gateways []string) string {
			return startNginx(t, gateways, "120s;", "240ms;", "110s;", "220ms;")
		},
	} {
		t.Run(name, func(t *testing.T) {
			var requests atomic.Int64
			slow := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/charges" {
					requests.Add(1)
					<-r.Context().Done()
				}
			}))
			t.Cleanup(slow.Close)
			url := "http://" + start(t, slices.Repeat([]string{slow.Listener.Addr().String()}, 3))
			for _, method := range []string{http.MethodGet, http.MethodPost, http.MethodPut} {
				status, _, _ := sendOnce(t, method, url+"/charges", "k", nil)
				eventually.True(t, "the request to arrive", func() bool { return requests.Load() > 0 })
				if n := requests.Swap(0); n != 1 || status != http.StatusGatewayTimeout {
					t.Errorf("%s was sent %d times, and got %d", method, n, status)
				}
			}
		})
	}
}

// One backend accepts requests, but fails the check of its instance, as a gateway does whose instance hangs.
func TestCaddyAvoidsAGatewayWhoseInstanceIsUnhealthy(t *testing.T) {
	t.Parallel()
	backend := func(healthy bool) string {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if !healthy && (r.URL.Path == "/charges" || r.Header.Get("Onced-Check") == "upstream") {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		}))
		t.Cleanup(server.Close)
		return server.Listener.Addr().String()
	}
	url := "http://" + startCaddy(t, []string{backend(false), backend(true), backend(true)})
	eventually.True(t, "50 payments in a row to succeed", func() bool {
		for range 50 {
			if status, _, _ := sendOnce(t, http.MethodPost, url+"/charges", "k", nil); status != http.StatusOK {
				return false
			}
		}
		return true
	})
}

// The client announces 64 MiB, and sends only a few bytes.
func TestNginxDoesNotStoreALargeUploadWithAKey(t *testing.T) {
	t.Parallel()
	installed(t, "nginx", "nginx-light")
	sidecar, gateway := newProcesses(t, 1), freeAddr(t)
	sidecar.runGateway(0, startProcesses(t, 1), "--listen", gateway, "--upstream", newCountingUpstream(t).url, withGuests)
	sidecar.awaitReady()
	addr := startNginx(t, slices.Repeat([]string{gateway}, 3))
	for _, upload := range []struct{ path, size string }{
		{"/videos", "Content-Length: 67108864\r\n"},
		{"/charges", "Content-Length: 67108864\r\n"},
		{"/charges", "Transfer-Encoding: chunked\r\n\r\n4000000"},
	} {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(time.Minute))
		fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: shop\r\nIdempotency-Key: k\r\n%s\r\nvideo", upload.path, upload.size)
		if line, err := bufio.NewReader(conn).ReadString('\n'); !strings.Contains(line, " 413 ") {
			t.Errorf("%q gets %q, %v", upload, line, err)
		}
	}
}
