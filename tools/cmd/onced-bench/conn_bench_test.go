package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/onced/onced/tools/internal/rawhttp"
)

// canned starts a server that costs almost nothing: it responds to each request of the given
// length with the same bytes.
func canned(b *testing.B, requestLength int, response []byte) string {
	b.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		socket, err := listener.Accept()
		if err != nil {
			return
		}
		defer socket.Close()
		request := make([]byte, requestLength)
		for {
			if _, err := io.ReadFull(socket, request); err != nil {
				return
			}
			if _, err := socket.Write(response); err != nil {
				return
			}
		}
	}()
	b.Cleanup(func() {
		listener.Close()
		<-ended
	})
	return listener.Addr().String()
}

// BenchmarkExchange compares this client with that of net/http. Both create a new key at
// a server that only moves bytes.
func BenchmarkExchange(b *testing.B) {
	o := &operator{generator: newGenerator(1, byteRange{400, 400})}
	o.body = append(o.body, `{"idempotencyKey":"`...)
	o.body = o.generator.appendKey(o.body, 1)
	o.body = append(o.body, `","data":`...)
	o.body = append(o.generator.appendData(o.body, 1), '}')
	o.request = append(o.request, "POST /create"...)
	o.finishRequest()
	body := `{"id":"00000000-0000-4000-8000-000000000000","data":` + string(o.generator.appendData(nil, 1)) + "}"
	reply := fmt.Appendf(nil, "HTTP/1.1 201 Created\r\nContent-Type: application/json\r\nIdempotency-Key: 0\r\nIdempotency-Ttl: 86400\r\n"+
		"Location: /resources/00000000-0000-4000-8000-000000000000\r\nDate: Thu, 01 Jan 2026 00:00:00 GMT\r\nContent-Length: %d\r\n\r\n%s", len(body), body)

	b.Run("client=raw", func(b *testing.B) {
		b.ReportAllocs()
		c := rawhttp.New([]string{canned(b, len(o.request), reply)}, 0, patience)
		defer c.HangUp()
		for b.Loop() {
			if a, err := c.Exchange(b.Context(), o.request); err != nil || string(a.Body) != body {
				b.Fatal(string(a.Body), err)
			}
		}
	})
	b.Run("client=net/http", func(b *testing.B) {
		b.ReportAllocs()
		var written bytes.Buffer
		template := newRequest(b, "127.0.0.1:1", o.body)
		if err := template.Write(&written); err != nil {
			b.Fatal(err)
		}
		// The transport would ask for gzip, which would make the two requests differ
		// more.
		transport := &http.Transport{DisableCompression: true}
		defer transport.CloseIdleConnections()
		addr := canned(b, written.Len(), reply)
		template.URL.Host = addr
		template.Host = "127.0.0.1:1" // as long as the address in the measured request
		for b.Loop() {
			request := template.Clone(b.Context())
			request.Body = io.NopCloser(bytes.NewReader(o.body))
			response, err := transport.RoundTrip(request)
			if err != nil {
				b.Fatal(err)
			}
			got, err := io.ReadAll(response.Body)
			if err = errors.Join(err, response.Body.Close()); err != nil || string(got) != body {
				b.Fatal(string(got), err)
			}
		}
	})
}

// newRequest returns the request for net/http's client.
func newRequest(b *testing.B, host string, body []byte) *http.Request {
	b.Helper()
	request, err := http.NewRequest(http.MethodPost, "http://"+host+"/create", strings.NewReader(string(body)))
	if err != nil {
		b.Fatal(err)
	}
	request.Header.Set("Content-Type", "application/json")
	return request
}
