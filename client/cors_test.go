package client_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

const shop, other = "https://shop.example", "https://other.example"

// cors lets the pages of shop and other read the responses of next, like a CORS package.
func cors(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Add("Vary", "Origin")
		if origin := r.Header.Get("Origin"); origin == shop || origin == other {
			w.Header().Set("Access-Control-Allow-Origin", origin)
		}
		next.ServeHTTP(w, r)
	})
}

func TestPagesOfOtherOriginsReadWhatTheyMay(t *testing.T) {
	for _, name := range []string{"inside", "outside"} {
		virtual.Run(t, name, func(t *testing.T) {
			var s *service
			if name == "inside" {
				s = serve(t, cors(http.HandlerFunc(created)).ServeHTTP, func(cfg *client.MiddlewareConfig) { cfg.CORSOrigins = []string{shop} })
			} else {
				s = serve(t, created)
				s.http = virtual.NewServer(t, cors(s.http.Config.Handler))
			}
			key := "cors-" + name
			may := func(g *got, origin string) *got {
				t.Helper()
				if g.has("Access-Control-Allow-Origin", origin); !strings.Contains(strings.Join(g.header.Values("Vary"), ","), "Origin") {
					t.Errorf("Vary is %q", g.header.Values("Vary"))
				}
				return g
			}
			may(s.post(key, "a", "Origin: "+shop).is(201, "order a", false), shop)
			may(s.post(key, "a", "Origin: "+shop).is(201, "order a", true), shop)
			may(s.post(key, "b", "Origin: "+shop).refused(422, client.ErrKeyReused), shop)
			may(s.post("a,b", "b", "Origin: "+shop).refused(400, client.ErrKeyInvalid), shop)
			// Only the handler around the middleware allows this page to read responses.
			forOther := map[string]string{"outside": other}[name]
			may(s.post(key, "a", "Origin: "+other).is(201, "order a", true), forOther)
			may(s.post(key, "b", "Origin: "+other).refused(422, client.ErrKeyReused), forOther)
			may(s.post(key, "a").is(201, "order a", true), "")
			s.ran(1)
			if name == "inside" {
				s.post(key, "a", "Origin: "+shop).has("Access-Control-Expose-Headers", "Idempotency-Key, Idempotency-TTL, Idempotent-Replayed, Preference-Applied, Retry-After")
			}
		})
	}
}

func TestAReplayHasWhatExplainsItAndProtectsItsReader(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("WWW-Authenticate", `Bearer realm="shop"`)
			w.Header().Set("Allow", "GET, HEAD")
			w.Header().Set("X-Content-Type-Options", "nosniff")
			w.WriteHeader(http.StatusForbidden)
		})
		s.post("explained", "a").is(403, "", false)
		s.post("explained", "a").is(403, "", true).has("WWW-Authenticate", `Bearer realm="shop"`).has("Allow", "GET, HEAD").has("X-Content-Type-Options", "nosniff")
	})
}
