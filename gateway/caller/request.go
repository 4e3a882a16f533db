package caller

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/onced/onced/internal/protocol"
)

// Logins check more than the credential: Flask-Login compares User-Agent and X-Forwarded-For with
// the session, and Laravel's Sanctum wants Origin or Referer. So a path of the service gets the
// request's headers, as with nginx's auth_request and Caddy's forward_auth. Another host, such as
// an issuer, gets only what the configuration names:
//
//	caller-url                      its headers
//	/me                             all, except those about the body, the key and conditions
//	https://issuer.example/userinfo Authorization (caller-headers), those of the namespace, User-Agent: onced

func hasValue(lines []string) bool {
	return slices.ContainsFunc(lines, func(line string) bool { return line != "" })
}

// names reports whether caller-headers or the namespace names a header.
func (x *Request) names(header string) bool {
	for _, name := range x.Route.CredentialHeaders() {
		if strings.EqualFold(name, header) {
			return true
		}
	}
	for _, s := range x.Route.Scope {
		if (s.Kind == "header" || s.Kind == "authorization") && strings.EqualFold(cmp.Or(s.Name, "Authorization"), header) {
			return true
		}
	}
	return false
}

// headerUse says what the identity request does with a header of the client's request.
type headerUse int

const (
	withheld headerUse = iota
	// sentOnly: the header changes from one request to the next, and does not say who the caller is.
	sentOnly
	// identifying: the header is sent, and is part of the cache key. That holds for every header that
	// we do not know, since one such as X-Account may change who the caller is.
	identifying
)

// use returns what happens to a header. name is canonical.
func (x *Request) use(name string) headerUse {
	switch {
	case x.names(name), name == "Cookie" && x.withCookie:
		return identifying
	case name == "X-Forwarded-Host", name == "X-Forwarded-Proto": // a host that checks our sessions is part of the service
		if x.own || x.withCookie {
			return identifying
		}
		return withheld
	case !x.own, strings.EqualFold(name, x.Route.KeyHeader):
		return withheld
	}
	switch name {
	case "Authorization", "Cookie": // caller-headers leaves it out
		return withheld
	case "Accept": // we read JSON, whatever the client reads
		if accept := strings.Join(x.HTTP.Header[name], ","); !strings.Contains(accept, "json") || strings.Contains(accept, "html") {
			return withheld
		}
		return identifying
	case protocol.KeyHeader, protocol.AllowSameHeader, "Prefer", "Expect", "Range", "Accept-Encoding", "Dpop":
		return withheld
	case "Via", "X-Forwarded-For", "X-Real-Ip", "X-Amz-Cf-Id", "X-Request-Start", "X-Queue-Start":
		return sentOnly
	}
	if strings.HasPrefix(name, "Content-") || strings.HasPrefix(name, "If-") {
		return withheld
	}
	use := identifying
	if strings.HasSuffix(name, "Request-Id") {
		use = sentOnly
	}
	for word := range strings.SplitSeq(name, "-") {
		switch word {
		case "Digest", "Signature", "Idempotency", "Method": // X-Http-Method-Override would turn our GET into a DELETE
			return withheld
		case "Traceparent", "Tracestate", "Trace", "Traceid", "Span", "Spanid", "Baggage", "B3", "Datadog", "Newrelic", "Ray", "Telemetry",
			"Correlation", "Requestid", "Invocation", "Date", "Timestamp", "Nonce", "Retry", "Attempt", "Timeout":
			use = sentOnly
		}
	}
	return use
}

// suspectHeaders returns the headers to leave out, one at a time, after the service has refused the
// identity request with a status such as 400 or 409. A header that is meant for the POST may make a GET
// fail, such as the version of a page's assets. Leaving out all at once could name another caller.
func (x *Request) suspectHeaders() (names []string) {
	for name := range x.HTTP.Header {
		ofLogin := x.names(name) || slices.Contains([]string{"Cookie", "Origin", "Referer", "User-Agent"}, name) ||
			strings.HasPrefix(name, "X-Forwarded-") || strings.HasPrefix(name, "Sec-")
		if !ofLogin && x.use(name) == identifying {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	slices.Reverse(names) // X-… first
	return names[:min(len(names), 12)]
}

func (c *Callers) buildIdentityRequest(x *Request) (*http.Request, error) {
	in := x.HTTP
	target, err := url.Parse(x.Route.CallerURL)
	if err != nil { // Validate has reported it
		return nil, err
	}
	h := c.Service.ForwardedHeader(in)
	for name := range h {
		if x.use(name) == withheld && h[name] != nil { // a nil User-Agent keeps net/http from adding its own
			delete(h, name)
		}
	}
	for name, lines := range in.Header {
		if x.names(name) { // even if the service does not get it, such as Onced-Token
			h[name] = lines
		}
	}
	if x.withCookie {
		x.applyCookies(h, target.EscapedPath()) // those that an earlier try has got
	}
	if !x.own && h["User-Agent"] == nil {
		h.Set("User-Agent", "onced") // firewalls reject requests without one
	}
	return &http.Request{Method: http.MethodGet, URL: target, Host: cmp.Or(target.Host, in.Host), Header: h}, nil
}
