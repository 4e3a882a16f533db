package gateway

import (
	"net/http"
	"testing"

	"github.com/onced/onced/internal/tests/virtual"
)

const shop, other = "https://shop.example", "https://other.example"

// TestAReplayIsReadByThePagesThatTheServiceLetReadIt tries a service that allows the origin of each
// request, one that allows all, and one without CORS.
func TestAReplayIsReadByThePagesThatTheServiceLetReadIt(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, nil)
		g.replaceUpstream(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			h := w.Header()
			switch r.URL.Path {
			case "/each":
				h.Set("Access-Control-Allow-Origin", r.Header.Get("Origin"))
				h.Set("Access-Control-Allow-Credentials", "true")
				h.Set("Vary", "Accept, Origin")
			case "/all":
				h.Set("Access-Control-Allow-Origin", "*")
				h.Set("Access-Control-Expose-Headers", "Idempotent-Replayed")
			}
		}))
		for _, c := range []struct {
			path, origin, allowed string
			vary                  []string
		}{
			{"/each", shop, shop, []string{"Accept, Origin"}},
			{"/each", other, "", []string{"Accept, Origin"}},
			{"/each", "", "", []string{"Accept, Origin"}},
			{"/all", shop, "*", []string{"Origin"}},
			{"/all", other, "*", []string{"Origin"}},
			{"/all", "", "*", []string{"Origin"}},
			{"/none", shop, "", nil},
		} {
			inCase(t, c.path+" from "+c.origin, func() {
				g.send(0, post(c.path, c.path[1:], "", "Origin", shop)).wants(200)
				header := []string{"Origin", c.origin}
				if c.origin == "" {
					header = nil
				}
				a := g.send(0, post(c.path, c.path[1:], "", header...)).wants(200).replay().wantsHeader("Vary", c.vary...)
				if allowed := a.header.Get("Access-Control-Allow-Origin"); allowed != c.allowed {
					t.Errorf("%q may read it, want %q", allowed, c.allowed)
				}
				if c.allowed == "" {
					a.wantsHeader("Access-Control-Allow-Credentials").wantsHeader("Access-Control-Expose-Headers")
				}
			})
		}
	})
}

func TestARefusalIsReadByThePagesThatAreListed(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) {
			c.Default.CORSOrigins = []string{shop}
			c.Routes = []Route{{Path: "/open", CORSOrigins: []string{"*"}}}
		})
		for _, c := range []struct{ path, origin, allowed, credentials string }{
			{"/x", shop, shop, "true"}, {"/x", other, "", ""}, {"/x", "", "", ""}, {"/open", shop, "*", ""}, {"/open", other, "*", ""},
		} {
			inCase(t, c.path+" from "+c.origin, func() {
				request := post(c.path, "a,b", "")
				if c.origin != "" {
					request.header.Set("Origin", c.origin)
				}
				a := g.send(0, request).wantsProblem(400, "key-invalid").wantsHeader("Vary", "Origin")
				if allowed := a.header.Get("Access-Control-Allow-Origin"); allowed != c.allowed || a.header.Get("Access-Control-Allow-Credentials") != c.credentials {
					t.Errorf("it may be read by %q: %v", allowed, a.header)
				}
				if exposes := a.header.Get("Access-Control-Expose-Headers") != ""; exposes != (c.allowed != "") {
					t.Errorf("it exposes %q", a.header.Get("Access-Control-Expose-Headers"))
				}
			})
		}
		g.upstream.stop()
		get := call{http.MethodGet, "/x", "", http.Header{"Origin": {shop}}}
		g.send(0, get).wantsProblem(502, "upstream-unreachable").wantsHeader("Access-Control-Allow-Origin", shop)
	})
}
