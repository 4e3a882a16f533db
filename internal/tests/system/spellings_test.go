package system

import (
	"net/http"
	"strings"
)

// spelt is a request with an unusual spelling of the caller or the content.
type spelt struct{ name, path, host, authorization, media, body string }

const upload = "--b\r\nContent-Disposition: form-data; name=\"f\"; filename=\"a\"\r\n\r\nx\r\n--b--\r\n"

var oddlySpelt = []spelt{
	{"usual", "/orders", "", "Bearer T", "application/json", "{}"},
	{"lower-case", "/orders", "", "bearer T", "application/json", "{}"},
	{"spaces", "/orders", "", "Bearer  T", "application/json", "{}"},
	{"port", "/host", "pay.example:80", "", "application/json", "{}"},
	{"charset", "/orders", "", "Bearer T", "application/json; charset=UTF-8", "{}"},
	{"upload", "/orders", "", "bearer T", "multipart/form-data; boundary=b", upload},
	{"digits", "/content", "", "Bearer T", "application/json", `{"amount":1.000000000000000001}`},
}

func (g *gated) ask(i int, s spelt, key string) *reply {
	g.t.Helper()
	r, err := http.NewRequestWithContext(g.t.Context(), http.MethodPost, "http://"+g.addrs[i]+s.path, strings.NewReader(s.body))
	if err != nil {
		g.t.Fatal(err)
	}
	r.GetBody = nil
	r.Host = s.host
	r.Header = http.Header{"Idempotency-Key": {key}, "Content-Type": {s.media}, "Authorization": {s.authorization}}
	return g.read(g.client.Do(r))
}
