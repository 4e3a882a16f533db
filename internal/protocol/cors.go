package protocol

import (
	"net/http"
	"net/url"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"
)

// Pages says which web pages of other origins may read recorded responses, and onced's own errors and
// headers (CORS). CORS headers that the service itself sets are passed on, and replayed.
type Pages struct {
	Origin string   // the origin of the page that sent the request, or ""
	Listed []string // the allowed origins; "*" allows all, without cookies and other credentials
}

// crossOrigin is the prefix of the CORS headers, which say which pages may read the response.
const (
	crossOrigin   = "Access-Control-"
	allowOrigin   = crossOrigin + "Allow-Origin"
	exposeHeaders = crossOrigin + "Expose-Headers"
)

// exposed are the headers of onced that a page may read.
const exposed = KeyHeader + ", " + TTLHeader + ", " + ReplayedHeader + ", Preference-Applied, Retry-After"

// Allow lets an allowed page read a recorded response, or one of onced's own. If h already says who
// may read it, that stays.
func (p Pages) Allow(h http.Header) {
	if len(p.Listed) == 0 || h.Get(allowOrigin) != "" {
		p.Expose(h)
		return
	}
	varyByOrigin(h)
	switch {
	case p.Origin == "":
	case slices.Contains(p.Listed, p.Origin):
		h.Set(allowOrigin, p.Origin)
		h.Set(crossOrigin+"Allow-Credentials", "true")
	case slices.Contains(p.Listed, "*"):
		h.Set(allowOrigin, "*")
	}
	p.Expose(h)
}

// Expose lets an allowed page read onced's headers in a response of the service.
func (p Pages) Expose(h http.Header) {
	listed := slices.Contains(p.Listed, p.Origin) || slices.Contains(p.Listed, "*")
	if listed && h.Get(allowOrigin) != "" && !slices.Contains(h[exposeHeaders], exposed) {
		h.Add(exposeHeaders, exposed)
		// By these, a page knows that it must renew its token, and that it must not take a new key.
		for _, name := range []string{"WWW-Authenticate", MayHaveRunHeader} {
			if h.Get(name) != "" {
				h.Add(exposeHeaders, name)
			}
		}
	}
}

// varyByOrigin tells caches that a response depends on the origin of the request.
func varyByOrigin(h http.Header) {
	if !httpguts.HeaderValuesContainsToken(h["Vary"], "Origin") {
		h.Add("Vary", "Origin")
	}
}

// WhyBadOrigin says what is wrong with a configured origin, or "". It must be written exactly as
// browsers send it.
func WhyBadOrigin(origin string) string {
	if origin == "*" {
		return ""
	}
	u, err := url.Parse(origin)
	if err != nil || u.Scheme == "" || u.Host == "" || strings.Contains(origin, "@") { // the advice below could quote a password
		return "use scheme and host, such as https://shop.example, or * for all"
	}
	defaultPort := map[string]string{"http": ":80", "https": ":443"}[u.Scheme]
	host := strings.TrimSuffix(strings.ToLower(u.Host), defaultPort)
	if usual := u.Scheme + "://" + host; usual != origin {
		return "browsers send it as " + usual
	}
	return ""
}
