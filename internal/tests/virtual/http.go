package virtual

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

// NewServer is httptest.NewServer on the test's network. It is closed when the test ends.
func NewServer(t testing.TB, handler http.Handler) *httptest.Server {
	t.Helper()
	s := NewUnstartedServer(t, handler)
	s.Start()
	s.Client().Transport.(*http.Transport).DialContext = DialContext
	return s
}

// NewUnstartedServer is httptest.NewUnstartedServer on the test's network. It is closed when the
// test ends.
func NewUnstartedServer(t testing.TB, handler http.Handler) *httptest.Server {
	t.Helper()
	l, err := Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &httptest.Server{Listener: l, Config: &http.Server{Handler: handler}}
	t.Cleanup(s.Close)
	return s
}

// Transport returns an HTTP transport for the test's network. Its idle connections are closed when
// the test ends.
func Transport(t testing.TB) *http.Transport {
	transport := &http.Transport{DialContext: DialContext}
	t.Cleanup(transport.CloseIdleConnections)
	return transport
}
