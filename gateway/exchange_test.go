package gateway

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/virtual"
)

// TestNothingFollowsARequestWithoutAClearEnd sends a second request, which a proxy could take for a
// part of the first. The service responds with 103 first.
func TestNothingFollowsARequestWithoutAClearEnd(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) { c.Default.Cancel = new(true) })
		const second = "GET /second HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"
		for request, hits := range map[string]string{
			"POST /hints HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n{}":                                                                   "/hints /second",
			"GET /hints HTTP/1.1\r\nHost: a\r\n\r\n":                                                                                           "/hints /second",
			"POST /hints HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n":                                                   "/hints",
			"POST /hints HTTP/1.1\r\nHost: a\r\nIdempotency-Key: k\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n":                             "/hints",
			fmt.Sprintf("POST /hints HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 5+len(second)): "/hints",
			"POST /hints HTTP/1.0\r\nConnection: keep-alive\r\nContent-Length: 2\r\n\r\n{}":                                                    "/hints",
			"POST /hints HTTP/1.0\r\nConnection: keep-alive\r\nTransfer-Encoding: chunked\r\n\r\n":                                             "/hints",
			"POST /.well-known/onced/cancel HTTP/1.1\r\nHost: a\r\nAuthorization: a\r\nIdempotency-Key: c\r\nTransfer-Encoding: chunked\r\n\r\n" +
				"d\r\n{\"path\":\"/x\"}\r\n0\r\n\r\n": "",
		} {
			before := len(g.upstream.seen())
			conn, in := g.dial(0)
			fmt.Fprint(conn, request+second)
			res, err := http.ReadResponse(in, nil)
			if err == nil && res.StatusCode == http.StatusEarlyHints {
				res, err = http.ReadResponse(in, nil)
			}
			if follows := strings.HasSuffix(hits, "/second"); err != nil || res.StatusCode != http.StatusOK || res.Close == follows {
				t.Errorf("%q: %v, %v", request, res, err)
			}
			_, _ = io.Copy(io.Discard, in) // until the gateway has closed it
			var paths []string
			for _, hit := range g.upstream.seen()[before:] {
				paths = append(paths, hit.uri)
			}
			if got := strings.Join(paths, " "); got != hits {
				t.Errorf("%q: the service saw %q", request, got)
			}
		}
	})
}

// TestNoContentTypeIsInvented: the service gave none, and nothing is flushed before the body.
func TestNoContentTypeIsInvented(t *testing.T) {
	server := virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = (&responseWriter{ResponseWriter: w, timeout: patience}).Write([]byte("<html>"))
	}))
	res, err := server.Client().Get(server.URL)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if got := res.Header["Content-Type"]; got != nil {
		t.Errorf("Content-Type is %q", got)
	}
}
