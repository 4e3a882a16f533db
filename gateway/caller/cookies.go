package caller

import (
	"bytes"
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/onced/onced/internal/httpserver"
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

// takeCookies keeps the Set-Cookie lines of an identity response from host for the client. It drops those of a service
// that did not see the client's session, and would replace it by an empty one. A host that is neither the shop's nor
// an upstream may use the shop's cookie names for its own, so its cookies count only if their Domain covers the shop.
func (c *Callers) takeCookies(x *Request, host string, lines []string) {
	shop := url.URL{Host: strings.ToLower(cmp.Or(x.HTTP.Header.Get("X-Forwarded-Host"), x.HTTP.Host))}
	ours := x.own || strings.EqualFold(host, shop.Host) || slices.ContainsFunc(c.Service.URLs, func(u *url.URL) bool { return u.Host == host })
	for _, line := range lines {
		_, rest, _ := strings.Cut(line, ";")
		switch cookie, err := http.ParseSetCookie("name=value;" + strings.ToLower(rest)); {
		case !x.withCookie && (!x.own || hasValue(x.HTTP.Header["Cookie"])): // it did not see the session
		case ours, err == nil && cookie.Domain != "" && strings.HasSuffix("."+shop.Hostname(), "."+strings.TrimPrefix(cookie.Domain, ".")):
			x.SetCookies = append(x.SetCookies, line)
		default:
			httpserver.WarnThrottled(&c.cookieLog, c.Log, "a cookie that another host sets at caller-url is dropped. If it renews your sessions, give it your site's Domain", "route", x.Route.Path, "url", x.Route.CallerURL)
		}
	}
}

// UpdateCookies gives the request the new cookies, unless it repeats a replaced one in another header or in
// its body. That is a CSRF token, which fits only the cookies that the client has sent. A request with
// only a token gets no session either, which might make the service demand a CSRF token.
func (x *Request) UpdateCookies(body []byte) {
	if !x.withCookie || len(x.SetCookies) == 0 {
		return
	}
	h, path := x.HTTP.Header, x.HTTP.URL.EscapedPath()
	updated := updatedCookies(h["Cookie"], x.SetCookies, path)
	for _, pair := range updatedCookies(h["Cookie"], nil, path) {
		if _, value, _ := strings.Cut(pair, "="); !slices.Contains(updated, pair) && repeats(h, body, value) {
			return
		}
	}
	x.applyCookies(h, path)
}

// repeats reports whether a request has the value of a cookie elsewhere too, or the token in a signed cookie.
func repeats(h http.Header, body []byte, value string) bool {
	const long = 16 // shorter texts may be found by chance
	plain, _ := url.PathUnescape(value)
	for name, lines := range h {
		if text := strings.Join(lines, ""); name != "Cookie" && len(text) > 4 && (text == value || text == plain || len(text) >= long && strings.Contains(plain, text)) {
			return true
		}
	}
	return len(value) >= long && (bytes.Contains(body, []byte(value)) || bytes.Contains(body, []byte(url.QueryEscape(value))))
}

func (x *Request) applyCookies(h http.Header, path string) {
	if len(x.SetCookies) > 0 {
		if h.Set("Cookie", strings.Join(updatedCookies(h["Cookie"], x.SetCookies, path), "; ")); h.Get("Cookie") == "" {
			h.Del("Cookie")
		}
	}
}

// updatedCookies returns the cookies that a browser would send to path after it got the
// Set-Cookie lines. Values stay as they are: net/http would drop those with quotes or backslashes.
func updatedCookies(sent, lines []string, path string) (pairs []string) {
	for pair := range strings.SplitSeq(strings.Join(sent, ";"), ";") {
		if pair = strings.TrimSpace(pair); pair != "" {
			pairs = append(pairs, pair)
		}
	}
	for _, line := range lines {
		pair, rest, _ := strings.Cut(line, ";")
		name, value, named := strings.Cut(pair, "=")
		attributes, err := http.ParseSetCookie("name=value;" + rest)
		if !named || err != nil {
			continue
		}
		if below := attributes.Path; strings.HasPrefix(below, "/") && path != below && !strings.HasPrefix(path, strings.TrimSuffix(below, "/")+"/") {
			continue // RFC 6265, section 5.1.4
		}
		name = strings.TrimSpace(name)
		pairs = slices.DeleteFunc(pairs, func(old string) bool { return strings.HasPrefix(old, name+"=") })
		expired := attributes.MaxAge < 0 || attributes.MaxAge == 0 && !attributes.Expires.IsZero() && attributes.Expires.Before(time.Now())
		if !expired {
			pairs = append(pairs, name+"="+strings.TrimSpace(value))
		}
	}
	return pairs
}
