package caller

import (
	"net/http"
	"slices"
	"strings"
	"time"
)

// Some logins replace a cookie whenever it is used, and treat the old one as stolen. The identity
// request uses it first, so both the service and the client need the new one:
//
//	client    POST /charges   Cookie: remember=1
//	gateway   GET /me         Cookie: remember=1   returns Set-Cookie: remember=2
//	gateway   POST /charges   Cookie: remember=2   returns 201
//	client    gets 201 with Set-Cookie: remember=2, also in a replay or with an error
//
// These cookies are never cached or recorded: they go only to the request that caused them.

// passCookies passes on the Set-Cookie lines of an identity response.
func (q identityRequest) passCookies(lines []string) {
	r := q.x.HTTP
	switch {
	case len(lines) == 0:
	case q.withCookie:
		q.x.SetCookies, q.x.forService = lines, lines
	case q.own && !hasValue(r.Header["Cookie"]):
		// The service gets no session beside the token, which might make it demand a CSRF token.
		q.x.SetCookies = lines
	}
	// Otherwise the cookies are another host's, or come from a service that did not see the client's
	// session, and would replace it by an empty one.
}

// UpdateCookies gives the request the cookies that the service must get after the identity request.
func (x *Request) UpdateCookies() {
	if len(x.forService) == 0 {
		return
	}
	if cookies := updatedCookies(x.HTTP.Header["Cookie"], x.forService, x.HTTP.URL.EscapedPath()); cookies != "" {
		x.HTTP.Header.Set("Cookie", cookies)
	} else {
		x.HTTP.Header.Del("Cookie")
	}
}

// updatedCookies returns the Cookie header that a browser would send to path after it got the
// Set-Cookie lines. Values stay as they are: net/http would drop those with quotes or backslashes.
func updatedCookies(sent, lines []string, path string) string {
	var pairs []string
	for pair := range strings.SplitSeq(strings.Join(sent, ";"), ";") {
		if pair = strings.TrimSpace(pair); pair != "" {
			pairs = append(pairs, pair)
		}
	}
	for _, line := range lines {
		pair, rest, _ := strings.Cut(line, ";")
		name, value, named := strings.Cut(pair, "=")
		attributes, err := http.ParseSetCookie("name=value;" + rest)
		if !named || err != nil || !cookieReaches(attributes.Path, path) {
			continue
		}
		name = strings.TrimSpace(name)
		pairs = slices.DeleteFunc(pairs, func(old string) bool { return strings.HasPrefix(old, name+"=") })
		expired := attributes.MaxAge < 0 || attributes.MaxAge == 0 && !attributes.Expires.IsZero() && attributes.Expires.Before(time.Now())
		if !expired {
			pairs = append(pairs, name+"="+strings.TrimSpace(value))
		}
	}
	return strings.Join(pairs, "; ")
}

// cookieReaches reports whether a cookie with the attribute Path is sent to path (RFC 6265, section 5.1.4).
func cookieReaches(attribute, path string) bool {
	return !strings.HasPrefix(attribute, "/") || path == attribute || strings.HasPrefix(path, strings.TrimSuffix(attribute, "/")+"/")
}
