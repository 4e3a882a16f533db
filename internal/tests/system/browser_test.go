package system

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	onced "github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/process"
)

// browse opens a page in Chromium. It runs until the test ends, and can only reach this machine.
func browse(t *testing.T, page string) *tab {
	t.Helper()
	path := installed(t, "chromium", "chromium")
	dir, err := os.MkdirTemp("", "onced-test-")
	if err != nil {
		t.Fatal(err)
	}
	flags := []string{
		"--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync",
		"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--user-data-dir=" + dir, "--remote-debugging-pipe", "--ignore-certificate-errors",
	}
	if os.Getuid() == 0 {
		flags = append(flags, "--no-sandbox")
	}
	browser := exec.Command(path, append(flags, page)...)
	said := &process.Log{}
	browser.Stdout, browser.Stderr = said, said
	browser.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Chromium has many processes
	b := newTab(t, browser)
	if err := browser.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = syscall.Kill(-browser.Process.Pid, syscall.SIGKILL)
		_ = browser.Wait()
		_ = eventually.NoError(func() error { return os.RemoveAll(dir) }) // its last process may still write
		if t.Failed() {
			t.Logf("chromium said:\n%s", said)
		}
	})
	return b
}

// orderService is a service with CORS headers that allow the origin of each request.
func orderService(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Access-Control-Allow-Origin", r.Header.Get("Origin"))
	h.Set("Access-Control-Allow-Headers", "Idempotency-Key")
	h.Set("Vary", "Origin")
	if r.Method == http.MethodOptions {
		return
	}
	body, _ := io.ReadAll(r.Body)
	w.WriteHeader(http.StatusCreated)
	fmt.Fprintf(w, "order %s", body)
}

// serve serves a handler on its own origin.
func serve(t *testing.T, h http.Handler) (origin string) {
	t.Helper()
	server := httptest.NewServer(h)
	t.Cleanup(server.Close)
	return server.URL
}

// TestAPageOfAnotherOriginReadsReplaysAndRefusals opens a page of an allowed origin, and then one
// of another origin, which sends the same requests.
func TestAPageOfAnotherOriginReadsReplaysAndRefusals(t *testing.T) {
	if testing.Short() {
		t.Skip("this test needs a browser")
	}
	t.Parallel() // it mostly waits
	seen := make(chan map[string][]string, 1)
	type plan struct {
		Services map[string]string `json:"services"`
		Next     string            `json:"next"`
		Own      string            `json:"own"`
	}
	var plans [2]atomic.Pointer[plan] // the pages contain the addresses of services that start later
	page := func(place int) http.Handler {
		m := http.NewServeMux()
		m.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) { http.ServeFile(w, r, "testdata/pages.html") })
		m.HandleFunc("GET /plan", func(w http.ResponseWriter, _ *http.Request) {
			_ = json.NewEncoder(w).Encode(plans[place].Load())
		})
		m.HandleFunc("POST /seen", func(_ http.ResponseWriter, r *http.Request) {
			var responses map[string][]string
			if err := json.NewDecoder(r.Body).Decode(&responses); err != nil {
				t.Error(err)
			}
			seen <- responses
		})
		return m
	}
	listed, other := serve(t, page(0)), serve(t, page(1))

	g := newProcesses(t, 1, "--upstream", serve(t, http.HandlerFunc(orderService)), "--gateway-cors-origins", listed, withGuests)
	gateway := freeAddr(t)
	g.nodes[0].Flags = []string{"--gateway-addr", gateway}
	g.start(0)
	g.awaitReady()
	c, err := onced.New(onced.Config{Nodes: []string{"http://" + g.nodes[0].HTTP}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.CloseIdleConnections)
	oneUser := func(*http.Request) (string, error) { return "user 7", nil }
	middleware := onced.Middleware(c, onced.MiddlewareConfig{Namespace: oneUser, CORSOrigins: []string{listed}})(http.HandlerFunc(orderService))
	services := map[string]string{"gateway": "http://" + gateway, "middleware": serve(t, middleware)}
	plans[0].Store(&plan{Services: services, Own: "first", Next: other})
	plans[1].Store(&plan{Services: services, Own: "second"})

	browse(t, listed)
	for _, want := range [][]string{
		{"201 first order a", "201 replayed order a", `422 first {"type":"urn:onced:key-reused"`, "201 first order a"},
		{"unreadable", "unreadable", "unreadable", "201 first order a"},
	} {
		var responses map[string][]string
		select {
		case responses = <-seen:
		case <-time.After(patience):
			t.Fatal("the page has seen nothing")
		}
		for name := range services {
			for i, got := range responses[name] {
				if !strings.HasPrefix(got, want[i]) {
					t.Errorf("%s, request %d: the page saw %q, want %q", name, i+1, got, want[i])
				}
			}
			if len(responses[name]) != len(want) {
				t.Errorf("%s: the page saw %d responses", name, len(responses[name]))
			}
		}
	}
}
