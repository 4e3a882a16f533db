package identity

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/onced/onced/gateway/config"
)

func FuzzNamespace(f *testing.F) {
	f.Add("header:X-Tenant", "a")
	f.Add("cookie:session", "session=a")
	f.Add("authorization,optional-header:X-Tenant", "bearer a")
	f.Fuzz(func(t *testing.T, source, value string) {
		n := config.Settings{Namespace: source}.Sources()
		if n == nil {
			return
		}
		r := httptest.NewRequest("POST", "/", nil)
		for _, s := range n {
			r.Header[http.CanonicalHeaderKey(s.Name)] = []string{value}
		}
		ns, former, err := namespaceOf(n, r)
		if err == nil && (ns == "" || ns == former || len(ns) > 255 || len(former) > 255 || strings.Contains(ns+former, "\x00")) {
			t.Fatalf("namespaces %q and %q", ns, former)
		}
	})
}

// TestNamespacesStayTheSame has the namespaces that clusters store. If one changed, every retry
// during an upgrade would run again.
func TestNamespacesStayTheSame(t *testing.T) {
	r := httptest.NewRequest("POST", "http://pay.example/charges/1?x=1", nil)
	r.Header = http.Header{"Authorization": {"Bearer t"}, "X-Tenant": {"a"}, "Cookie": {"session=s"}}
	for sources, want := range map[string]string{
		"authorization":      "authorization:63a25a26464c310e30f3e4f90b7f2153",
		"header:X-Tenant":    "header:x-tenant:ca978112ca1bbdcafac231b39a23dc4d",
		"cookie:session":     "cookie:session:043a718774c572bd8a25adbeb1bfcd5c",
		"host":               "host:9802a17315af590d7d8cb92ca5cbe427",
		"path":               "path:224db3b028bd24414151dec2dcce67e1",
		"method":             "method:9aee6b1bcdf617d8e39bb1f2b624c68e",
		"shared":             "default",
		"authorization,path": "several:f708c84f9162e47c0a8fbac7be865118",
		"path, authorization, host, header:x-tenant": "several:38abbfbe924b4603921c55f06c18b6b8",
		"authorization,method,path":                  "several:6089c49fe2bc1d4a59f9135a26312fb1",
	} {
		n := config.Settings{Namespace: sources}.Sources()
		if n == nil {
			t.Fatal(sources)
		}
		if got, _, err := namespaceOf(n, r); err != nil || got != want {
			t.Errorf("the namespace by %s is %q (%v), want %q", sources, got, err, want)
		}
	}
}

func namespaceOf(n config.Sources, r *http.Request) (name, former string, err error) {
	id, err := NewRouter("", nil, config.Defaults).Identify(Request{Route: &Route{Scope: n}, Sent: r, Meant: r})
	return id.Namespace, id.Former().Namespace, err
}
