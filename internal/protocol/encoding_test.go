package protocol

import (
	"bytes"
	"compress/gzip"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
)

func zipped(text string) []byte {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, _ = w.Write([]byte(text))
	_ = w.Close()
	return b.Bytes()
}

func TestAReplayIsInAnEncodingThatTheClientReads(t *testing.T) {
	for _, tt := range []struct {
		name, accept string
		plain        bool
	}{
		{"curl", "", true},
		{"a browser", "gzip, deflate, br", false},
		{"another spelling", "br;q=1.0, GZIP;q=0.5", false},
		{"anything", "*", false},
		{"no gzip", "gzip;q=0, *", true},
		{"anything but gzip", "*, gzip; q=0.000", true},
		{"plain alone", "identity", true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			a := &Response{Status: 201, Replayed: true, Body: zipped(`{"id":1}`), Header: http.Header{"Content-Encoding": {"gzip"}, "Etag": {`"x"`}, "Vary": {"Accept"}}}
			want, encoding, tag := string(a.Body), "gzip", `"x"`
			if tt.plain {
				want, encoding, tag = `{"id":1}`, "", `W/"x"`
			}
			r := httptest.NewRequest("POST", "/", nil)
			if tt.accept != "" {
				r.Header.Set("Accept-Encoding", tt.accept)
			}
			w := httptest.NewRecorder()
			if err := a.Send(w, r, "k", Pages{}); err != nil {
				t.Fatal(err)
			}
			h := w.Header()
			if w.Body.String() != want || h.Get("Content-Encoding") != encoding || h.Get("Etag") != tag ||
				h.Get("Content-Length") != strconv.Itoa(len(want)) || strings.Join(h["Vary"], ", ") != "Accept, Accept-Encoding" {
				t.Errorf("it gets %q with %v", w.Body, h)
			}
		})
	}
}

func TestSomeResponsesStayAsTheyWereRecorded(t *testing.T) {
	for name, a := range map[string]*Response{
		"the first response": {Body: zipped("x"), Header: http.Header{"Content-Encoding": {"gzip"}}},
		"a digest":           {Replayed: true, Body: zipped("x"), Header: http.Header{"Content-Encoding": {"gzip"}, "Content-Digest": {"sha-256=:eA==:"}}},
		"an older digest":    {Replayed: true, Body: zipped("x"), Header: http.Header{"Content-Encoding": {"gzip"}, "Content-Md5": {"eA=="}}},
		"no-transform":       {Replayed: true, Body: zipped("x"), Header: http.Header{"Content-Encoding": {"gzip"}, "Cache-Control": {"private, no-transform"}}},
		"another encoding":   {Replayed: true, Body: []byte("x"), Header: http.Header{"Content-Encoding": {"br"}}},
		"a broken one":       {Replayed: true, Body: zipped("x")[:12], Header: http.Header{"Content-Encoding": {"gzip"}}},
	} {
		t.Run(name, func(t *testing.T) {
			a.Status = 200
			want := string(a.Body)
			w := httptest.NewRecorder()
			if err := a.Send(w, httptest.NewRequest("POST", "/", nil), "k", Pages{}); err != nil || w.Body.String() != want || w.Header().Get("Content-Encoding") == "" {
				t.Errorf("it gets %q with %v (%v)", w.Body, w.Header(), err)
			}
		})
	}
}
