package api

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
)

// discard is a ResponseWriter that ignores the response.
type discard struct{ header http.Header }

func (d discard) Header() http.Header         { return d.header }
func (d discard) Write(p []byte) (int, error) { return len(p), nil }
func (d discard) WriteHeader(int)             {}

func benchmark(b *testing.B, path, body string) {
	s := newService(b)
	s.send("POST", path, body)
	reader := strings.NewReader(body)
	r := httptest.NewRequest("POST", path, reader)
	r.Header.Set("Content-Type", "application/json")
	b.ReportAllocs()
	for b.Loop() {
		reader.Reset(body)
		s.handler.ServeHTTP(discard{http.Header{}}, r)
	}
}

// BenchmarkCreate creates a new key each time, in a store in memory.
func BenchmarkCreate(b *testing.B) {
	s := newService(b)
	reader := strings.NewReader("")
	r := httptest.NewRequest("POST", "/create", reader)
	r.Header.Set("Content-Type", "application/json")
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		reader.Reset(`{"idempotencyKey":"k` + strconv.Itoa(i) + `","data":{"amount":1}}`)
		s.handler.ServeHTTP(discard{http.Header{}}, r)
	}
}

func BenchmarkReplayOfCreate(b *testing.B) { benchmark(b, "/create", signUpRequest) }

func BenchmarkReplayOfALargeCreate(b *testing.B) {
	var items []string
	for i := range 9000 { // 900 kB
		items = append(items, fmt.Sprintf(`{"sku":"S-%07d","name":"Zoë's item %d","price":%d.99,"tags":["new","eu"],"in_stock":true}`, i*7919, i, i%500))
	}
	benchmark(b, "/create", `{"idempotencyKey":"k","data":{"items":[`+strings.Join(items, ",")+`]}}`)
}

func BenchmarkClaimInFlight(b *testing.B) {
	benchmark(b, "/v1/keys/k/claim", `{"fingerprint":"f","attempt_id":"a"}`)
}
