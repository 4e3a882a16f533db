package api

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/virtual"
)

const createHead, expectContinue = "POST /create HTTP/1.1\r\nHost: x\r\n", "Expect: 100-continue\r\n"

// The body is larger than the kernel's buffers, so s.raw can send it only if the node reads it.
func TestAClientThatSendsAllOfAnOversizedBodyGetsAResponse(t *testing.T) {
	body := strings.Repeat(" ", 16<<20)
	chunked := fmt.Sprintf("Transfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n", len(body), body)
	s := newService(t)
	s.raw(s.listen(), createHead+fmt.Sprintf("Content-Length: %d\r\n\r\n", len(body))+body).wantsProblem(413, "too-large")
	s.raw(s.listen(), createHead+chunked).wantsProblem(413, "too-large")
	s.raw(s.listen(), createHead+expectContinue+chunked).wants(100) // s.raw reads only the first response
}

func TestAnOversizedBodyThatNeverComesEndsItsConnection(t *testing.T) {
	for header, want := range map[string]time.Duration{"": 5 * time.Second, expectContinue: 0} {
		virtual.Run(t, fmt.Sprint("after ", want), func(t *testing.T) {
			server := virtual.NewServer(t, newService(t).handler)
			conn, err := virtual.Dial(t.Context(), server.Listener.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			began := time.Now()
			fmt.Fprint(conn, createHead, header, "Content-Length: 10485760\r\n\r\n")
			if status, err := io.ReadAll(io.LimitReader(conn, 12)); string(status) != "HTTP/1.1 413" || time.Since(began) > 0 {
				t.Errorf("got %q after %v (%v), want 413 at once", status, time.Since(began), err)
			}
			_, _ = io.Copy(io.Discard, conn)
			if open := time.Since(began).Truncate(time.Second); open != want {
				t.Errorf("the connection ended after %v", open)
			}
		})
	}
}
