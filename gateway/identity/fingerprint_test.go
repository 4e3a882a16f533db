package identity

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"mime/multipart"
	"net/http"
	"net/http/httptest"
	"net/textproto"
	"strings"
	"testing"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/protocol"
)

func routeWith(s config.Settings) *Route {
	return NewRouter("", nil, s.WithDefaults(config.Defaults)).Routes[0]
}

func TestFingerprintsDifferWhereRequestsDo(t *testing.T) {
	yes := true
	plain := routeWith(config.Settings{})
	canonicalRoute := routeWith(config.Settings{Canonical: &yes})
	ignoring := routeWith(config.Settings{Ignore: []string{"sent_at", "meta.trace"}})
	request := func(method, target, media string) *http.Request {
		r := httptest.NewRequest(method, target, nil)
		r.Header.Set("Content-Type", media)
		return r
	}
	json := request("POST", "/x?a=1&b=2", "application/json")
	for name, c := range map[string]struct {
		route        *Route
		r            *http.Request
		one, another string
		same         bool
	}{
		"the same bytes":                      {plain, json, `{"a":1}`, `{"a":1}`, true},
		"white space counts":                  {plain, json, `{"a":1}`, `{"a": 1}`, false},
		"canonical: not white space":          {canonicalRoute, json, `{"a":1,"b":2}`, ` {"b":2, "a":1}`, true},
		"canonical: escapes":                  {canonicalRoute, json, `{"a":"\u0041"}`, `{"a":"A"}`, true},
		"canonical: 1.0 is 1":                 {canonicalRoute, json, `{"a":1.0}`, `{"a":1}`, true},
		"canonical: long numbers":             {canonicalRoute, json, `{"a":9007199254740993}`, `{"a":9007199254740992}`, false},
		"canonical: values":                   {canonicalRoute, json, `{"a":1}`, `{"a":2}`, false},
		"canonical: only JSON":                {canonicalRoute, request("POST", "/x", "text/plain"), `{"a":1}`, `{"a": 1}`, false},
		"canonical: broken JSON by its bytes": {canonicalRoute, json, `{"a":1`, `{"a": 1`, false},
		"canonical: a name twice, by bytes":   {canonicalRoute, json, `{"a":1,"a":2}`, `{"a":2}`, false},
		"canonical: more after it, by bytes":  {canonicalRoute, json, `{"a":1} `, `{"a":1} 2`, false},
		"ignored field":                       {ignoring, json, `{"a":1,"sent_at":1}`, `{"sent_at":2,"a":1}`, true},
		"ignored field left out":              {ignoring, json, `{"a":1,"sent_at":{"x":[1]}}`, `{"a":1}`, true},
		"ignored field inside":                {ignoring, json, `{"meta":{"trace":1,"b":2}}`, `{"meta":{"b":2}}`, true},
		"not ignored elsewhere":               {ignoring, json, `{"b":{"sent_at":1}}`, `{"b":{"sent_at":2}}`, false},
		"not ignored in an array":             {ignoring, json, `{"meta":[{"trace":1}]}`, `{"meta":[{"trace":2}]}`, false},
		"the rest counts":                     {ignoring, json, `{"meta":{"b":1}}`, `{"meta":{"b":2}}`, false},
	} {
		t.Run(name, func(t *testing.T) {
			one, another := c.route.comparison.fingerprint(c.r, []byte(c.one)), c.route.comparison.fingerprint(c.r, []byte(c.another))
			if (string(one) == string(another)) != c.same {
				t.Errorf("same fingerprint: %v", !c.same)
			}
		})
	}
	base := string(plain.comparison.fingerprint(json, nil))
	for name, r := range map[string]*http.Request{
		"method": request("PATCH", "/x?a=1&b=2", "application/json"), "path": request("POST", "/y?a=1&b=2", "application/json"),
		"escaping": request("POST", "/%78?a=1&b=2", "application/json"), "query": request("POST", "/x?a=1&b=3", "application/json"),
		"media type": request("POST", "/x?a=1&b=2", "text/json"),
	} {
		if string(plain.comparison.fingerprint(r, nil)) == base {
			t.Errorf("%s does not count", name)
		}
	}
	if string(plain.comparison.fingerprint(request("POST", "/x?b=2&a=1", "Application/JSON"), nil)) != base {
		t.Error("the order of the query, or the case of the media type, counts")
	}
}

func FuzzKeyAndFingerprintOfABody(f *testing.F) {
	for _, body := range []string{`{"payment":{"id":"p"},"sent_at":1}`, `{"payment":`, `[]`, ``, "\xff", strings.Repeat("[", 20000)} {
		f.Add("application/json", body)
	}
	settings := config.Settings{Ignore: []string{"sent_at", "payment.trace"}}
	byHeader := routeWith(settings)
	settings.KeyField = "payment.id"
	byField := routeWith(settings)
	f.Fuzz(func(t *testing.T, media, body string) {
		r := httptest.NewRequest("POST", "/", nil)
		r.Header["Content-Type"] = []string{media}
		if len(byHeader.comparison.fingerprint(r, []byte(body))) != 32 || len(byField.comparison.fingerprint(r, []byte(body))) != 32 {
			t.Fatal("no fingerprint")
		}
		key, err := jsonKey([]byte(body), "payment.id")
		if err == nil && protocol.CheckKey(key) != nil || err != nil && !errors.Is(err, protocol.KeyMissing) && !errors.Is(err, protocol.KeyInvalid) {
			t.Fatalf("key %q, %v", key, err)
		}
	})
}

// FuzzUpload: a multipart body with a new boundary is the same request, and one with other content
// is not.
func FuzzUpload(f *testing.F) {
	f.Add("name", "text/plain", "one", "two", "aaa", "bbb")
	f.Add("a\r\nb", "", "\r\n--aaa", "--", "aaa", "b b")
	f.Fuzz(func(t *testing.T, name, media, one, two, boundary, another string) {
		fingerprint := func(boundary string, contents ...string) string {
			var body bytes.Buffer
			w := multipart.NewWriter(&body)
			if w.SetBoundary(boundary) != nil || strings.Contains(one+two+name+media, boundary) {
				t.Skip()
			}
			for _, content := range contents {
				part, err := w.CreatePart(textproto.MIMEHeader{"Content-Disposition": {fmt.Sprintf("form-data; name=%q", name)}, "Content-Type": {fmt.Sprintf("%q", media)}})
				if err != nil {
					t.Fatal(err)
				}
				_, _ = io.WriteString(part, content)
			}
			if err := w.Close(); err != nil {
				t.Fatal(err)
			}
			r := httptest.NewRequest("POST", "/", nil)
			r.Header.Set("Content-Type", w.FormDataContentType())
			return string(routeWith(config.Settings{}).comparison.fingerprint(r, body.Bytes()))
		}
		first := fingerprint(boundary, one, two)
		if fingerprint(another, one, two) != first {
			t.Error("another boundary makes another request")
		}
		if fingerprint(another, one) == first || fingerprint(another, one+two, "") == first && two != "" || fingerprint(another, two, one) == first && one != two {
			t.Error("other parts make the same request")
		}
	})
}
