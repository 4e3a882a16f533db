package client

import (
	"bytes"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/onced/onced/internal/protocol"
)

func TestParseRetryAfter(t *testing.T) {
	now := time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)
	for s, want := range map[string]time.Duration{
		"":                              0,
		"0":                             0,
		"1":                             time.Second,
		" 7 ":                           7 * time.Second,
		"-1":                            0,
		"1.5":                           0,
		"soon":                          0,
		"99999999999999999999":          time.Hour,
		"Wed, 02 Jan 2030 03:04:15 GMT": 10 * time.Second,
		"Wed, 02 Jan 2030 03:04:00 GMT": 0,
		"Wed, 02 Jan 2099 03:04:00 GMT": time.Hour,
	} {
		if got := parseRetryAfter(s, now); got != want {
			t.Errorf("%q is %v, want %v", s, got, want)
		}
	}
}

func FuzzRetryAfter(f *testing.F) {
	f.Add("1")
	f.Add("Wed, 02 Jan 2030 03:04:15 GMT")
	f.Fuzz(func(t *testing.T, after string) {
		if d := parseRetryAfter(after, time.Unix(0, 0)); d < 0 || d > maxRetryAfter {
			t.Errorf("a Retry-After of %v", d)
		}
	})
}

// FuzzCreated: parseCreated returns what parseResource does, whatever surrounds the data that was sent.
func FuzzCreated(f *testing.F) {
	const id = "0198c5f2-7a41-7c6e-9b1d-3f5a8e20c4d7"
	for _, data := range []string{`1`, `null`, `"\ud83d <\u2028>"`, "\"\xff\"", ` { "a" : [1.0, {}] } `, `{"id":"x","data":2}`} {
		for _, before := range []string{
			`{"id":"` + id + `","data":`, `{"id":"` + id + `","data": `, `{"id":"` + id + `","data":1`, id + `","data":`, `{"id":"` + id, ``,
			`{"id":"","data":`, `{"id":"\u0030` + id[1:] + `","data":`, `{"id":""` + id + `"","data":`, `{"id":"` + id + `","id":"b","data":`,
		} {
			for _, after := range []string{`}`, ``, `0}`, `}}`, "}\n", `,"data":3}`} {
				f.Add(before, data, after)
			}
		}
	}
	f.Fuzz(func(t *testing.T, before, data, after string) {
		sent, err := protocol.EncodeJSON(json.RawMessage(data))
		if err != nil {
			return
		}
		for _, body := range []string{before + string(sent) + after, before + data + after, before + after} {
			got, err := parseCreated([]byte(body), sent)
			want, wantErr := parseResource([]byte(body))
			if !reflect.DeepEqual(got, want) || (err == nil) != (wantErr == nil) {
				t.Errorf("%q is %q, %v: want %q, %v", body, got, err, want, wantErr)
			}
		}
	})
}

// FuzzResponses: any response of a node is parsed, or is an error. What was parsed can be sent back.
func FuzzResponses(f *testing.F) {
	f.Add(200, []byte(`{"key":"k","state":"completed","fence":1,"attempt":1,"response":{"status":200,"headers":{"a":["b"]},"body_base64":"AA=="}}`))
	f.Add(200, []byte(`{"key":"k","state":"unknown","fence":1,"attempt":1,"expires_at":"2030-01-01T00:00:00Z"}`))
	f.Add(201, []byte(`{"state":"claimed","fence":7,"attempt":1,"lease_expires_at":"2030-01-01T00:00:00Z"}`))
	f.Add(200, []byte(`{"keys":[{"key":"k","state":"claimed","fence":1}],"next":"x"}`))
	f.Add(503, []byte(`{"type":"urn:onced:unavailable","retryable":true,"original_status":3}`))
	f.Add(500, []byte(`[`))
	f.Fuzz(func(t *testing.T, status int, body []byte) {
		if claim, err := parseGrant(body, "", ""); err == nil && (claim.Fence == 0 || claim.Attempt < 1) {
			t.Errorf("a claim without a fence: %+v", claim)
		}
		record, err := parseRecord(body)
		if err == nil {
			checkRecord(t, record)
		}
		if page, err := parsePage(body); err == nil {
			for _, record := range page.Records {
				checkRecord(t, record)
			}
		}
		e := parseProblem(status, http.Header{}, body, time.Unix(0, 0))
		if e.Type == "" || e.Status != status || e.Error() == "" {
			t.Errorf("the error is %+v", e)
		}
	})
}

func checkRecord(t *testing.T, record *Record) {
	t.Helper()
	if record.Fence == 0 || record.Key == "" || (record.State == Completed) != (record.Response != nil) {
		t.Fatalf("the record is %+v", record)
	}
	if record.Response == nil || record.Response.BodyDropped {
		return
	}
	body, err := record.Response.encode()
	if err != nil {
		t.Fatalf("the response cannot be sent: %v", err)
	}
	var sent responseBody
	if err := json.Unmarshal(encoded(body), &sent); err != nil {
		t.Fatal(err)
	}
	again, err := sent.decode()
	if err != nil || !bytes.Equal(again.Body, record.Response.Body) || again.Status != record.Response.Status {
		t.Errorf("%q came back as %+v, %v", record.Response.Body, again, err)
	}
}

// FuzzEncodeResponse: an encoded response is not larger than in base64, and is decoded to the same
// response.
func FuzzEncodeResponse(f *testing.F) {
	f.Add([]byte("text"), "a")
	f.Add([]byte{0, 1, 2, 0xff}, "é")
	f.Add([]byte("\u2028\u2029<>&\"\\\n\x7f"), "\xff")
	f.Fuzz(func(t *testing.T, body []byte, header string) {
		r := &Response{Status: 200, Header: http.Header{"Link": {header}}, Body: body}
		out, err := r.encode()
		if err != nil {
			if utf8.ValidString(header) {
				t.Errorf("it cannot be sent: %v", err)
			}
			return
		}
		encoded := encoded(out)
		if most := 4*(len(body)+2)/3 + 6*len(header) + 100; len(encoded) > most {
			t.Errorf("%d bytes became %d", len(body), len(encoded))
		}
		var sent responseBody
		if err := json.Unmarshal(encoded, &sent); err != nil {
			t.Fatal(err)
		}
		again, err := sent.decode()
		if err != nil || !bytes.Equal(again.Body, body) || again.Header.Get("Link") != header {
			t.Errorf("%q came back as %+v, %v", body, again, err)
		}
	})
}

func TestClusterKeys(t *testing.T) {
	seen := map[string]string{}
	long := strings.Repeat("k", 255)
	hash43 := func(s string) string { return protocol.MiddlewareKey(s, "")[:43] }
	for _, namespace := range []string{"", "a", "b", "a.", long, "a\x00b", "default"} {
		for _, key := range []string{"k", ".k", "#k", long, long[:211], long[:212], hash43(long), hash43(long[:212])} {
			got := protocol.MiddlewareKey(namespace, key)
			if err := checkKey(got); err != nil {
				t.Errorf("%q, %q: %v", namespace, key, err)
			}
			from := namespace + " " + key
			if other, twice := seen[got]; twice {
				t.Errorf("%q and %q are both %q", from, other, got)
			}
			seen[got] = from
		}
	}
}

func FuzzClusterKey(f *testing.F) {
	f.Add("a", "k", "b", "k")
	f.Add("a", "#k", "a", ".k")
	f.Fuzz(func(t *testing.T, n1, k1, n2, k2 string) {
		if checkKey(k1) != nil || checkKey(k2) != nil {
			return
		}
		one, two := protocol.MiddlewareKey(n1, k1), protocol.MiddlewareKey(n2, k2)
		if err := checkKey(one); err != nil {
			t.Fatal(err)
		}
		if same := n1 == n2 && k1 == k2; (one == two) != same {
			t.Errorf("%q and %q", one, two)
		}
	})
}

func TestFingerprints(t *testing.T) {
	request := func(method, target, media, body string) string {
		r := httptest.NewRequest(method, target, nil)
		r.Header.Set("Content-Type", media)
		return RequestFingerprint(r, []byte(body))
	}
	base := request("POST", "/a?x=1&y=2", "application/json; charset=UTF-8", "b")
	for name, same := range map[string]string{
		"the query in another order":  request("POST", "/a?y=2&x=1", "application/json; charset=UTF-8", "b"),
		"the query escaped":           request("POST", "/a?%78=1&y=%32", "application/json; charset=UTF-8", "b"),
		"an empty part of the query":  request("POST", "/a?&x=1&&y=2&", "application/json; charset=UTF-8", "b"),
		"the media type spelt anew":   request("POST", "/a?x=1&y=2", "Application/JSON;charset=\"utf-8\"", "b"),
		"the same through a fragment": request("POST", "http://other/a?x=1&y=2", "application/json; charset=utf-8", "b"),
	} {
		if same != base {
			t.Errorf("%s: another fingerprint", name)
		}
	}
	http.StripPrefix("/tenant", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/a" || RequestFingerprint(r, nil) == RequestFingerprint(httptest.NewRequest("POST", "/a", nil), nil) {
			t.Errorf("%s, of which the mux has left %s, has the fingerprint of that", r.RequestURI, r.URL.Path)
		}
	})).ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("POST", "/tenant/a", nil))
	seen := map[string]string{base: "the base"}
	for name, other := range map[string]string{
		"another method":       request("PATCH", "/a?x=1&y=2", "application/json; charset=UTF-8", "b"),
		"another path":         request("POST", "/a/?x=1&y=2", "application/json; charset=UTF-8", "b"),
		"a slash escaped":      request("POST", "/a%2F?x=1&y=2", "application/json; charset=UTF-8", "b"),
		"another value":        request("POST", "/a?x=1&y=3", "application/json; charset=UTF-8", "b"),
		"another name":         request("POST", "/a?x=1&z=2", "application/json; charset=UTF-8", "b"),
		"values swapped":       request("POST", "/a?x=2&y=1", "application/json; charset=UTF-8", "b"),
		"no query":             request("POST", "/a", "application/json; charset=UTF-8", "b"),
		"a separator in value": request("POST", "/a?x=1%26y=2", "application/json; charset=UTF-8", "b"),
		"one name in order":    request("POST", "/a?x=1&x=2", "application/json; charset=UTF-8", "b"),
		"and in another":       request("POST", "/a?x=2&x=1", "application/json; charset=UTF-8", "b"),
		"another media type":   request("POST", "/a?x=1&y=2", "text/plain", "b"),
		"no media type":        request("POST", "/a?x=1&y=2", "", "b"),
		"another body":         request("POST", "/a?x=1&y=2", "application/json; charset=UTF-8", "c"),
		"no body":              request("POST", "/a?x=1&y=2", "application/json; charset=UTF-8", ""),
	} {
		if twin, twice := seen[other]; twice {
			t.Errorf("%s and %s have one fingerprint", name, twin)
		}
		seen[other] = name
	}
}

func FuzzQueryPairs(f *testing.F) {
	f.Add("a=1&b=%zz&=&a=0")
	f.Fuzz(func(t *testing.T, raw string) {
		pairs := queryPairs(raw)
		for i := 1; i < len(pairs); i++ {
			if pairs[i-1][0] > pairs[i][0] {
				t.Fatalf("not sorted: %q", pairs)
			}
		}
		if len(pairs) > strings.Count(raw, "&")+1 {
			t.Errorf("%d pairs", len(pairs))
		}
		_ = mediaType(raw)
	})
}

func TestAuthorizationNamespace(t *testing.T) {
	of := func(headers ...string) string {
		r := httptest.NewRequest("POST", "/", nil)
		for i := 0; i < len(headers); i += 2 {
			r.Header.Add(headers[i], headers[i+1])
		}
		namespace, err := AuthorizationNamespace(r)
		if err != nil {
			return "refused"
		}
		return namespace
	}
	alice := of("Authorization", "Bearer alice")
	if alice == of("Authorization", "Bearer bob") || alice == of() || strings.Contains(alice, "alice") {
		t.Errorf("alice is in %q", alice)
	}
	if of("Authorization", "Bearer alice", "Cookie", "a=b") != alice {
		t.Error("a cookie beside Authorization counts")
	}
	if of("Authorization", "a", "Authorization", "b") == of("Authorization", "ab") {
		t.Error("two lines are one")
	}
	for name, got := range map[string]string{"a cookie": of("Cookie", "a=b"), "a cookie and nothing": of("Cookie", "a=b", "Authorization", "")} {
		if got != "refused" {
			t.Errorf("%s is in %q", name, got)
		}
	}
	if of() != "refused" {
		t.Errorf("nobody is in %q", of())
	}
}

func TestANodeHasLongerWithEachTry(t *testing.T) {
	c := &Client{nodeTimeout: 5 * time.Second}
	for _, tt := range []struct {
		lease time.Duration
		tries int
		want  time.Duration
	}{
		{0, 0, 5 * time.Second}, // there is no lease
		{time.Minute, 0, 5 * time.Second},
		{3 * time.Second, 0, time.Second},
		{3 * time.Second, 2, 4 * time.Second},
		{3 * time.Second, 1e9, 5 * time.Second},
		{time.Millisecond, 0, shortestTry},
	} {
		if got := c.tryTimeout(&request{lease: tt.lease}, tt.tries); got != tt.want {
			t.Errorf("of a lease of %v, after %d tries, a node has %v, want %v", tt.lease, tt.tries, got, tt.want)
		}
	}
}
