package gateway

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/internal/rules"
)

func TestAKeyIsTakenFromTheHeaderOrRefused(t *testing.T) {
	t.Parallel()
	g := startRig(t, 1, func(c *Config) {
		c.Routes = []Route{{Path: "/must", Settings: Settings{Key: KeyRequired}}, {Path: "/off/{id}", Settings: Settings{Key: KeyOff}}}
	})
	g.send(0, post("/must", "", "x")).wantsProblem(400, "key-missing")
	g.send(0, post("/off/1", "k", "x")).wants(200).first()
	g.send(0, post("/off/1", "k", "x")).wants(200).first()
	for _, key := range []string{"", " ", "a b", "a,b", `a"b`, `"open`, `"a"p`, "\x80", strings.Repeat("k", 256)} {
		c := post("/x", "", "x")
		c.header["Idempotency-Key"] = []string{key}
		g.send(0, c).wantsProblem(400, "key-invalid")
	}
	c := post("/x", "", "x")
	c.header["Idempotency-Key"] = []string{"a", "a"}
	g.send(0, c).wantsProblem(400, "key-invalid")
	g.upstream.wantsHits(2)
}

func TestTheNamespaceIsTheCallers(t *testing.T) {
	t.Parallel()
	g := startRig(t, 1, func(c *Config) {
		c.Routes = []Route{
			{Path: "/tenant", Settings: Settings{Namespace: "header:X-Tenant"}},
			{Path: "/cookie", Settings: Settings{Namespace: "cookie:session"}},
			{Path: "/host", Settings: Settings{Namespace: "host"}},
			{Path: "/shared", Settings: Settings{Namespace: "shared"}},
		}
	})
	for _, c := range []struct{ path, name, one, other string }{
		{"/x", "Authorization", "Bearer a", "Bearer b"},
		{"/tenant", "X-Tenant", "a", "b"},
		{"/cookie", "Cookie", "session=a", "session=b"},
		{"/host", "Host", "a.example.com", "b.example.com"},
	} {
		t.Run(c.path, func(t *testing.T) {
			g.send(0, post(c.path, "k", "x", c.name, c.one)).wants(200).first()
			g.send(0, post(c.path, "k", "x", c.name, c.other)).wants(200).first()
			g.send(0, post(c.path, "k", "x", c.name, c.one)).wants(200).replay()
		})
	}
	g.send(0, post("/shared", "k", "x", "Authorization", "Bearer a")).wants(200).first()
	g.send(0, post("/shared", "k", "x", "Authorization", "Bearer b")).wants(200).replay()
	before := len(g.upstream.seen())
	g.send(0, post("/x", "k", "x", "Cookie", "session=a")).wantsProblem(400, "namespace-required")
	g.send(0, post("/x", "k", "x", "Authorization", "a", "Authorization", "b")).wantsProblem(400, "namespace-required")
	g.send(0, post("/tenant", "k", "x")).wantsProblem(400, "namespace-required")
	g.send(0, post("/tenant", "k", "x", "X-Tenant", "a", "X-Tenant", "b")).wantsProblem(400, "namespace-required")
	g.send(0, post("/cookie", "k", "x", "Cookie", "other=a")).wantsProblem(400, "namespace-required")
	if n := len(g.upstream.seen()); n != before {
		t.Errorf("%d refused requests reached the upstream", n-before)
	}
}

// TestAKeyOfAnotherEndpointIsAnother has the same caller send the same key with the same body.
func TestAKeyOfAnotherEndpointIsAnother(t *testing.T) {
	t.Parallel()
	g := startRig(t, 1, func(c *Config) { c.Default.Namespace = "authorization, method, path" })
	patch := post("/x", "k", "x", "Authorization", "Bearer a")
	patch.method = http.MethodPatch
	for _, c := range []call{post("/x", "k", "x", "Authorization", "Bearer a"), post("/y", "k", "x", "Authorization", "Bearer a"), patch} {
		g.send(0, c).wants(200).first()
		g.send(0, c).wants(200).replay()
	}
}

func TestWhatIsTooLargeOrTooMuchIsRefusedBeforeTheClaim(t *testing.T) {
	t.Parallel()
	g := startRig(t, 1, func(c *Config) { c.Default.MaxRequest = 1 << 20; c.MaxBuffered = 4 << 20 })
	g.send(0, post("/x", "large", strings.Repeat("x", 1<<20+1))).wantsProblem(413, "too-large")
	g.sendChunked("/x", "chunked", 1<<20+1).wantsProblem(413, "too-large")
	g.sendChunked("/x", "fits", 1000).wants(200)
	others := g.gateways[0].cfg.MaxBuffered - 1000
	g.gateways[0].buffered.Add(others)
	g.send(0, post("/x", "full", strings.Repeat("x", 1000))).wantsProblem(503, "overloaded").wantsHeader("Retry-After", "1")
	g.sendChunked("/x", "full", 5000).wantsProblem(503, "overloaded")
	g.gateways[0].buffered.Add(-others)
	g.gateways[0].cfg.MaxInFlight = 0
	g.send(0, post("/x", "busy", "x")).wantsProblem(503, "overloaded").wantsHeader("Retry-After", "1")
	g.upstream.wantsHits(1)
	for _, key := range []string{"large", "chunked", "full", "busy"} {
		if rec := g.record(key); rec != nil {
			t.Errorf("%s was claimed", key)
		}
	}
	if held := g.gateways[0].buffered.Load(); held != 0 {
		t.Errorf("%d bytes count as buffered with nothing in flight", held)
	}
}

// sendChunked posts size bytes in chunks.
func (g *rig) sendChunked(path, key string, size int) *reply {
	g.t.Helper()
	r, err := http.NewRequest(http.MethodPost, g.servers[0].URL+path, io.MultiReader(strings.NewReader(strings.Repeat("x", size))))
	if err != nil {
		g.t.Fatal(err)
	}
	r.Header.Set("Idempotency-Key", key)
	res, err := g.client.Do(r)
	if err != nil {
		return &reply{t: g.t, err: err}
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	return &reply{t: g.t, status: res.StatusCode, header: res.Header, body: string(b), err: err}
}

func TestABodyThatBreaksOffClaimsNothing(t *testing.T) {
	t.Parallel()
	g := startRig(t, 1, nil)
	for name, request := range map[string]string{
		"cut":   "POST /x HTTP/1.1\r\nHost: x\r\nIdempotency-Key: k\r\nContent-Length: 10\r\n\r\nhalf",
		"chunk": "POST /x HTTP/1.1\r\nHost: x\r\nIdempotency-Key: k\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			conn, err := net.Dial("tcp", g.servers[0].Listener.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if err := conn.SetDeadline(time.Now().Add(patience)); err != nil {
				t.Fatal(err)
			}
			fmt.Fprint(conn, request)
			if err := conn.(*net.TCPConn).CloseWrite(); err != nil {
				t.Fatal(err)
			}
			res, err := http.ReadResponse(bufio.NewReader(conn), nil)
			if err == nil && res.StatusCode != 400 {
				t.Errorf("status %d", res.StatusCode)
			}
		})
	}
	g.upstream.wantsHits(0)
	if rec := g.record("k"); rec != nil {
		t.Errorf("it was claimed: %v", rec)
	}
}

func TestExpectContinueIsHonoured(t *testing.T) {
	t.Parallel()
	g := startRig(t, 1, nil)
	g.send(0, post("/x", "k", "body", "Expect", "100-continue")).wants(200)
	if hits := g.upstream.wantsHits(1); hits[0].body != "body" || hits[0].header.Get("Expect") != "" {
		t.Errorf("the upstream saw %+v", hits[0])
	}
}

func TestFingerprintsDifferWhereRequestsDo(t *testing.T) {
	yes := true
	plain := newRoute(Route{}, defaults)
	canonicalRoute := newRoute(Route{Settings: Settings{Canonical: &yes}}, defaults)
	ignoring := newRoute(Route{Settings: Settings{Ignore: []string{"sent_at", "meta.trace"}}}, defaults)
	request := func(method, target, media string) *http.Request {
		r := httptest.NewRequest(method, target, nil)
		r.Header.Set("Content-Type", media)
		return r
	}
	json := request("POST", "/x?a=1&b=2", "application/json")
	for name, c := range map[string]struct {
		route        *route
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
			one, another := c.route.fingerprint(c.r, []byte(c.one)), c.route.fingerprint(c.r, []byte(c.another))
			if (string(one) == string(another)) != c.same {
				t.Errorf("same fingerprint: %v", !c.same)
			}
		})
	}
	base := string(plain.fingerprint(json, nil))
	for name, r := range map[string]*http.Request{
		"method": request("PATCH", "/x?a=1&b=2", "application/json"), "path": request("POST", "/y?a=1&b=2", "application/json"),
		"escaping": request("POST", "/%78?a=1&b=2", "application/json"), "query": request("POST", "/x?a=1&b=3", "application/json"),
		"media type": request("POST", "/x?a=1&b=2", "text/json"),
	} {
		if string(plain.fingerprint(r, nil)) == base {
			t.Errorf("%s does not count", name)
		}
	}
	if string(plain.fingerprint(request("POST", "/x?b=2&a=1", "Application/JSON"), nil)) != base {
		t.Error("the order of the query, or the case of the media type, counts")
	}
}

func TestNamespacesThatAreRefused(t *testing.T) {
	for text, want := range map[string]string{
		"": "use authorization", "moon": "use authorization", "cookie:": "use authorization", "host:x": "use authorization", "authorization,": "use authorization",
		"authorization,shared": "use it alone", "header:X-A, optional-header:x-a": "header:x-a is listed twice",
	} {
		if _, err := parseNamespace(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}

func TestMistakesInTheSettingsAreAllNamed(t *testing.T) {
	var errs []error
	for _, r := range []Route{
		{Path: "x"}, {Path: "/{a"}, {Path: "/{a:[}"}, {Path: "/x", Methods: []string{"GET"}},
		{Path: "/y", Settings: Settings{
			Key: "perhaps", OnLapse: "shrug", TTL: 1, Lease: 1, Timeout: -1, MaxRequest: -1, MaxResponse: 1 << 40,
			KeepHeaders: []string{"a b", "set-cookie"}, KeyHeader: "key header", KeyField: "a..b", Namespace: "header:", NotRecorded: []int{200},
		}},
	} {
		for _, mistake := range r.Mistakes(defaults) {
			errs = append(errs, mistake)
		}
	}
	err := errors.Join(errs...)
	for _, want := range []string{
		`path "x"`, "/{a", "/{a:[}", `method "GET"`, `key "perhaps"`,
		`on-lapse "shrug"`, "ttl 1ns", "lease 1ns", "timeout -1ns", "max-request -1", "max-response", `"a b"`, "Set-Cookie is never recorded",
		`"key header" is not a valid header name`, "remove one of the two settings", `field "a..b"`, `namespace "header:"`, "not-recorded 200",
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("no word of %s in: %v", want, err)
		}
	}
}

func FuzzKeyAndFingerprintOfABody(f *testing.F) {
	for _, body := range []string{`{"payment":{"id":"p"},"sent_at":1}`, `{"payment":`, `[]`, ``, "\xff", strings.Repeat("[", 20000)} {
		f.Add("application/json", body)
	}
	settings := Settings{Ignore: []string{"sent_at", "payment.trace"}}
	byHeader := newRoute(Route{Settings: settings}, defaults)
	settings.KeyField = "payment.id"
	byField := newRoute(Route{Settings: settings}, defaults)
	f.Fuzz(func(t *testing.T, media, body string) {
		r := httptest.NewRequest("POST", "/", nil)
		r.Header["Content-Type"] = []string{media}
		if len(byHeader.fingerprint(r, []byte(body))) != 32 || len(byField.fingerprint(r, []byte(body))) != 32 {
			t.Fatal("no fingerprint")
		}
		key, err := jsonKey([]byte(body), "payment.id")
		if err == nil && rules.CheckKey(key) != nil || err != nil && !errors.Is(err, rules.KeyMissing) && !errors.Is(err, rules.KeyInvalid) {
			t.Fatalf("key %q, %v", key, err)
		}
	})
}

func FuzzNamespace(f *testing.F) {
	f.Add("header:X-Tenant", "a")
	f.Add("cookie:session", "session=a")
	f.Add("authorization,optional-header:X-Tenant", "bearer a")
	f.Fuzz(func(t *testing.T, source, value string) {
		n, err := parseNamespace(source)
		if err != nil {
			return
		}
		r := httptest.NewRequest("POST", "/", nil)
		for _, s := range n {
			r.Header[http.CanonicalHeaderKey(s.name)] = []string{value}
		}
		ns, former, err := namespaceOf(n, r)
		if err == nil && (ns == "" || ns == former || len(ns) > 255 || len(former) > 255 || strings.Contains(ns+former, "\x00")) {
			t.Fatalf("namespaces %q and %q", ns, former)
		}
	})
}

func TestNoBodyIsTooOddToBeAnswered(t *testing.T) {
	t.Parallel()
	yes := true
	g := startRig(t, 1, func(c *Config) {
		c.Routes = []Route{
			{Path: "/canonical", Settings: Settings{Canonical: &yes}},
			{Path: "/ignoring", Settings: Settings{Ignore: []string{"a.b"}}},
			{Path: "/field", Settings: Settings{Key: KeyRequired, KeyField: "a.b"}},
		}
	})
	for name, body := range map[string]string{
		"empty": "", "200,000 deep": strings.Repeat(`{"a":`, 200_000), "200,000 arrays": strings.Repeat("[", 200_000),
		"no UTF-8": "{\"a\":{\"b\":\"\xff\xfe\"}}", "a name twice": `{"a":{"b":"1"},"a":{"b":"2"}}`, "NUL": "\x00", "half": `{"a":{"b":"1`,
		"a huge number": `{"a":{"b":` + strings.Repeat("9", 100_000) + `}}`, "a huge string": `{"a":{"b":"` + strings.Repeat("k", 100_000) + `"}}`,
	} {
		t.Run(name, func(t *testing.T) {
			for _, path := range []string{"/plain", "/canonical", "/ignoring"} {
				key := strings.ReplaceAll(name, " ", "-") + path
				key = strings.ReplaceAll(key, ",", "")
				one := g.send(0, post(path, key, body, "Content-Type", "application/json")).wants(200).first()
				g.send(0, post(path, key, body, "Content-Type", "application/json")).wants(200).replay().wantsBody(one.body)
			}
			before := len(g.upstream.seen())
			if r := g.send(0, post("/field", "", body, "Content-Type", "application/json")); r.err != nil || r.status != 400 {
				t.Errorf("status %d, %v", r.status, r.err)
			}
			if n := len(g.upstream.seen()); n != before {
				t.Error("it was forwarded")
			}
		})
	}
}

// TestAKeyIsNotOverlookedForItsMethod: some clients send "patch" in lower case, and some services
// accept it as PATCH.
func TestAKeyIsNotOverlookedForItsMethod(t *testing.T) {
	t.Parallel()
	g := startRig(t, 1, func(c *Config) { c.Routes = []Route{{Path: "/off", Settings: Settings{Key: KeyOff}}} })
	patch := func(method, path, key string) call {
		c := post(path, key, "x")
		c.method = method
		return c
	}
	g.send(0, patch("patch", "/x", "k")).wantsProblem(400, "bad-request")
	g.send(0, patch("PATCH", "/x", "k")).wants(200).first()
	g.send(0, patch("patch", "/x", "")).wants(200)
	g.send(0, patch("patch", "/off", "k")).wants(200)
	g.send(0, patch("put", "/x", "k")).wants(200) // no route covers it
	g.upstream.wantsHits(4)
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
		n, err := parseNamespace(sources)
		if err != nil {
			t.Fatal(err)
		}
		if got, _, err := namespaceOf(n, r); err != nil || got != want {
			t.Errorf("the namespace by %s is %q (%v), want %q", sources, got, err, want)
		}
	}
}

func namespaceOf(n sources, r *http.Request) (name, former string, err error) {
	values, err := n.read(r)
	if err != nil {
		return "", "", err
	}
	return n.namespaceFor(values), n.formerNamespace(values), nil
}
