package clients

import (
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/internal/protocol"
)

// serve returns the URL of a server that ends with the test.
func serve(t *testing.T, handle http.HandlerFunc) string {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isProbe(r) { // on a busy machine, another address may seem to hang
			panic(http.ErrAbortHandler)
		}
		handle(w, r)
	}))
	t.Cleanup(s.Close)
	return s.URL
}

// foreign starts another program, which has one response to everything.
func foreign(t *testing.T, status int, body string) (url string, asked *atomic.Int64) {
	asked = new(atomic.Int64)
	return serve(t, func(w http.ResponseWriter, _ *http.Request) {
		asked.Add(1)
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body)
	}), asked
}

// testForeignSuccess: the first two tries of each kind of request get another program's 2xx.
func testForeignSuccess(t *testing.T, c *cluster, l language) {
	faults := map[string]fault{}
	for _, call := range []string{"create", "resources", "claim", "complete", "fail", "release", "cancel", l.name + "-foreign-failed", "no-such-id"} {
		faults[call] = fault{anotherProgram, 2}
	}
	node, _ := c.faulty(t, faults)
	w, key := l.start(t, c, map[string]any{"nodes": []string{node}}), l.name+"-foreign"
	w.ask("getResource", nil, w.ask("createResource", nil, 1).returns().ID).returns()
	w.ask("getResource", nil, "no-such-id").wants("threw NotFound not-found")
	if page := w.ask("listResources", options{"limit": 1}).returns(); len(page.Resources) != 1 {
		t.Errorf("the page is %+v", page)
	}
	noWait := options{"wait": "0s"}
	w.once(key, nil, outcome{"nothingDone": true}).wants("began 1", "threw NothingDone")
	w.once(key, noWait, outcome{"value": 1}).wants("began 1", "returned 1")
	w.once(key, noWait, none).wants("returned 1")
	w.once(key+"-failed", nil, outcome{"fail": true}).wants("began 1", "threw OutcomeUnknown outcome-unknown")
	w.once(key+"-failed", options{"settle": "done", "wait": "0s"}, none).wants(`returned {"settled":1}`)
	w.once(key+"-cancelled", nil, cancel).wants("returned null")
	w.once(key+"-cancelled", nil, value).wants("threw Cancelled cancelled")

	list, _ := foreign(t, http.StatusOK, `{"resources":[{"id":"a","data":1},{"id":"b","data":2}]}`)
	w = l.start(t, c, map[string]any{"nodes": []string{list}, "timeout": "100ms"})
	w.ask("findResource", nil, "email", "a").wants("threw Unavailable unavailable")
	w.ask("deleteResource", nil, "a").wants("threw Unavailable unavailable")
}

// testForeignRefusal: proxies respond with 404 while their nodes are down.
func testForeignRefusal(t *testing.T, c *cluster, l language) {
	first, askedFirst := foreign(t, http.StatusNotFound, "no such page")
	second, askedSecond := foreign(t, http.StatusNotFound, "{}")
	e := l.start(t, c, map[string]any{"nodes": []string{first, second}}).ask("getResource", nil, "a").wants("threw OncedError")
	if named := strings.Contains(e.Message, first) || strings.Contains(e.Message, second); !named || e.Retryable || askedFirst.Load() != 1 || askedSecond.Load() != 1 {
		t.Errorf("after %d and %d tries: %#v", askedFirst.Load(), askedSecond.Load(), e)
	}

	w := l.start(t, c, map[string]any{"nodes": []string{first, second, c.leaderless(t)}})
	for i := range 3 {
		w.once(fmt.Sprint(l.name, "-behind-proxies-", i), nil, outcome{"value": 1}).wants("began 1", "returned 1")
	}

	lossy, _ := c.faulty(t, map[string]fault{"create": {responseLost, always}})
	e = l.start(t, c, map[string]any{"nodes": []string{first, lossy}}).ask("createResource", nil, 1).wants("threw OncedError")
	if !strings.Contains(e.Message, "may have taken effect") {
		t.Errorf("after a lost response: %s", e.Message)
	}
}

// testLastWords: a node says that it has no quorum, and then is silent until the call times out.
func testLastWords(t *testing.T, c *cluster, l language) {
	var said atomic.Bool
	node := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if said.Swap(true) {
			<-r.Context().Done()
			return
		}
		protocol.Unavailable.With("there is no quorum").Write(w)
	})
	e := l.start(t, c, map[string]any{"nodes": []string{node}, "timeout": "2s"}).ask("getResource", nil, "a").wants("threw Unavailable unavailable")
	if !strings.HasPrefix(e.Message, "there is no quorum") {
		t.Errorf("the error is %q", e.Message)
	}
}

// testLastErrorPage: a proxy sends its error page, and the last try has too little time to get it again.
func testLastErrorPage(t *testing.T, c *cluster, l language) {
	var said atomic.Bool
	proxy := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if said.Swap(true) {
			<-r.Context().Done()
			return
		}
		w.WriteHeader(http.StatusBadGateway)
	})
	e := l.start(t, c, map[string]any{"nodes": []string{proxy}, "timeout": "2s"}).ask("getResource", nil, "a").wants("threw Unavailable unavailable")
	if !strings.Contains(e.Message, "status 502") {
		t.Errorf("the error is %q", e.Message)
	}
}

// testRefusalAfterLostResponse: a node's "nothing was claimed" does not cover an earlier try.
func testRefusalAfterLostResponse(t *testing.T, c *cluster, l language) {
	for _, lost := range []bool{true, false} {
		var tried atomic.Bool
		node := serve(t, func(w http.ResponseWriter, _ *http.Request) {
			if !tried.Swap(true) && lost {
				panic(http.ErrAbortHandler)
			}
			w.Header().Set("Retry-After", "60") // beyond the timeout, so the call ends at once
			w.WriteHeader(http.StatusServiceUnavailable)
			_, _ = io.WriteString(w, `{"type":"urn:onced:overloaded","detail":"nothing was claimed","retryable":true}`)
		})
		e := l.start(t, c, map[string]any{"nodes": []string{node}}).once("any", nil, none).wants("threw OncedError overloaded")
		if strings.Contains(e.Message, "may have taken effect") != lost {
			t.Errorf("a response was lost: %t, and the error is %q", lost, e.Message)
		}
	}
}

// testUnknownCA: the first handshake fails for its certificate, and all later ones time out.
func testUnknownCA(t *testing.T, c *cluster, l language) {
	var tried atomic.Bool
	s := httptest.NewUnstartedServer(nil)
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	s.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		if tried.Swap(true) {
			<-t.Context().Done()
		}
		return nil, nil
	}}
	s.StartTLS()
	t.Cleanup(s.Close)
	e := l.start(t, c, map[string]any{"nodes": []string{s.URL}, "timeout": "5s"}).ask("getResource", nil, "a").wants("threw Unavailable unavailable")
	if !strings.Contains(e.Message, "certificate") {
		t.Errorf("the error does not say why: %s", e.Message)
	}
}

// testFirstNode: new clients do not all begin with the same node. By chance, 40 would once in 2^39 runs.
func testFirstNode(t *testing.T, c *cluster, l language) {
	const refusal = `{"type":"urn:onced:forbidden","detail":"no","retryable":false}`
	first, askedFirst := foreign(t, http.StatusForbidden, refusal)
	second, askedSecond := foreign(t, http.StatusForbidden, refusal)
	w := l.start(t, c, map[string]any{"nodes": []string{first, second}})
	for range 40 {
		w.once("any", options{"anotherClient": true}, cancel).wants("threw OncedError forbidden")
		if askedFirst.Load() > 0 && askedSecond.Load() > 0 {
			return
		}
	}
	t.Errorf("the nodes got %d and %d calls", askedFirst.Load(), askedSecond.Load())
}
