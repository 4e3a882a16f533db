package load

import (
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/api"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/inprocess"
	"github.com/onced/onced/tools/chaos/check"
	"github.com/onced/onced/tools/chaos/history"
)

// A proxy in front of a real node changes the responses to the library's creates, and no others.
func TestAWrongResponseToTheLibraryMakesTheRunInvalid(t *testing.T) {
	const ttl = time.Hour
	node := api.New(api.Config{Cluster: inprocess.Start(t, inprocess.Configs(t, 1))[0], TTL: ttl})
	replace := func(old, with string) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			response := httptest.NewRecorder()
			node.ServeHTTP(response, r)
			maps.Copy(w.Header(), response.Header())
			w.WriteHeader(response.Code)
			_, _ = io.WriteString(w, strings.Replace(response.Body.String(), old, with, 1))
		}
	}
	tests := []struct {
		name     string
		respond  http.HandlerFunc
		wantRule string // "" if nothing is wrong
		failed   int
	}{
		{"the node's response", node.ServeHTTP, "", 0},
		{"a replay after a lost response", func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			for _, to := range []http.ResponseWriter{httptest.NewRecorder(), w} {
				r.Body = io.NopCloser(strings.NewReader(string(body)))
				node.ServeHTTP(to, r)
			}
		}, "", 0},
		{"a refusal", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) }, "", 1},
		{"another id", replace(`"id":"0`, `"id":"f`), "same-bytes", 0},
		{"other data", replace(`"variant":"a"`, `"variant":"b"`), "library-results", 0},
		{"a conflict", func(w http.ResponseWriter, _ *http.Request) { protocol.KeyReused.Write(w) }, "library-results", 1},
	}
	for i, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/create" && r.Header.Get(callHeader) == "" {
					tc.respond(w, r)
				} else {
					node.ServeHTTP(w, r)
				}
			}))
			defer proxy.Close()
			began, writer := time.Now(), history.NewWriter(io.Discard, history.Run{})
			l := New(Config{
				Nodes: []Node{{ID: "n1", API: proxy.URL}}, Dial: new(net.Dialer).DialContext, History: writer, TTL: ttl, Timeout: time.Minute,
				Clock: func() history.Nano { return history.Span(time.Since(began)) },
			})
			defer l.Close()
			l.keysUsed.Store(uint64(100 * i)) // the cases share the node
			stop := make(chan struct{})
			close(stop) // after the first create
			if err := l.RunApplication(t.Context(), stop); err != nil {
				t.Fatal(err)
			}
			h, err := writer.Finish(history.End{})
			if err != nil {
				t.Fatal(err)
			}
			v := check.History(t.Context(), h, check.Options{})
			found := slices.ContainsFunc(v.Findings, func(f check.Finding) bool { return f.Rule == tc.wantRule })
			if wrong := tc.wantRule != ""; found != wrong || (v.Outcome == check.Invalid) != wrong {
				t.Errorf("the verdict is %s, with the findings %+v", v.Outcome, v.Findings)
			}
			if v.Library.All == 0 || v.Library.Failed != tc.failed*v.Library.All {
				t.Errorf("the library's calls are %+v", v.Library)
			}
		})
	}
}
