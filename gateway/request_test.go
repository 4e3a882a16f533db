package gateway

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestAKeyIsTakenFromTheHeaderOrRefused(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) {
			c.Routes = []Route{{Path: "/must", Key: config.KeyRequired}, {Path: "/off/{id}", Key: config.KeyOff}}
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
	})
}

func TestTheNamespaceIsTheCallers(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) {
			c.Default.Namespace, c.Default.RenewedToken = "authorization", "run"
			c.Routes = []Route{
				{Path: "/tenant", Namespace: "header:X-Tenant"},
				{Path: "/cookie", Namespace: "cookie:session"},
				{Path: "/host", Namespace: "host"},
				{Path: "/shared", Namespace: "shared"},
			}
		})
		for _, c := range []struct{ path, name, one, other string }{
			{"/x", "Authorization", "Bearer a", "Bearer b"},
			{"/tenant", "X-Tenant", "a", "b"},
			{"/cookie", "Cookie", "session=a", "session=b"},
			{"/host", "Host", "a.example.com", "b.example.com"},
		} {
			inCase(t, c.path, func() {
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
	})
}

// TestAKeyOfAnotherEndpointIsAnother has the same caller send the same key with the same body.
func TestAKeyOfAnotherEndpointIsAnother(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) { c.Default.Namespace = "authorization, method, path" })
		patch := post("/x", "k", "x", "Authorization", "Bearer a")
		patch.method = http.MethodPatch
		for _, c := range []call{post("/x", "k", "x", "Authorization", "Bearer a"), post("/y", "k", "x", "Authorization", "Bearer a"), patch} {
			g.send(0, c).wants(200).first()
			g.send(0, c).wants(200).replay()
		}
	})
}

func TestWhatIsTooLargeOrTooMuchIsRefusedBeforeTheClaim(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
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
	})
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
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, nil)
		for name, request := range map[string]string{
			"cut":   "POST /x HTTP/1.1\r\nHost: x\r\nIdempotency-Key: k\r\nContent-Length: 10\r\n\r\nhalf",
			"chunk": "POST /x HTTP/1.1\r\nHost: x\r\nIdempotency-Key: k\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
		} {
			inCase(t, name, func() {
				conn, in := g.dial(0)
				fmt.Fprint(conn, request)
				if err := conn.(socket).CloseWrite(); err != nil {
					t.Fatal(err)
				}
				res, err := http.ReadResponse(in, nil)
				if err == nil && res.StatusCode != 400 {
					t.Errorf("status %d", res.StatusCode)
				}
			})
		}
		g.upstream.wantsHits(0)
		if rec := g.record("k"); rec != nil {
			t.Errorf("it was claimed: %v", rec)
		}
	})
}

func TestExpectContinueIsHonoured(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, nil)
		g.send(0, post("/x", "k", "body", "Expect", "100-continue")).wants(200)
		if hits := g.upstream.wantsHits(1); hits[0].body != "body" || hits[0].header.Get("Expect") != "" {
			t.Errorf("the upstream saw %+v", hits[0])
		}
	})
}

func TestNoBodyIsTooOddForAResponse(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		yes := true
		g := startRig(t, 1, func(c *Config) {
			c.Routes = []Route{
				{Path: "/canonical", Canonical: &yes},
				{Path: "/ignoring", Ignore: []string{"a.b"}},
				{Path: "/field", Key: config.KeyRequired, KeyField: "a.b"},
			}
		})
		for name, body := range map[string]string{
			"empty": "", "200,000 deep": strings.Repeat(`{"a":`, 200_000), "200,000 arrays": strings.Repeat("[", 200_000),
			"no UTF-8": "{\"a\":{\"b\":\"\xff\xfe\"}}", "a name twice": `{"a":{"b":"1"},"a":{"b":"2"}}`, "NUL": "\x00", "half": `{"a":{"b":"1`,
			"a huge number": `{"a":{"b":` + strings.Repeat("9", 100_000) + `}}`, "a huge string": `{"a":{"b":"` + strings.Repeat("k", 100_000) + `"}}`,
		} {
			inCase(t, name, func() {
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
	})
}

// TestAKeyIsNotOverlookedForItsMethod: some clients send "patch" in lower case, and some services
// accept it as PATCH.
func TestAKeyIsNotOverlookedForItsMethod(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) { c.Routes = []Route{{Path: "/off", Key: config.KeyOff}} })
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
	})
}
