package caller

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/rules"
)

// Logins check more than the credential: Flask-Login compares User-Agent and X-Forwarded-For with
// the session, and Laravel's Sanctum wants Origin or Referer. So a path of the service gets the
// request's headers, as with nginx's auth_request and Caddy's forward_auth. Another host, such as
// an issuer, gets only what the configuration names:
//
//	caller-url                      its headers
//	/me                             all, except those about the body, the key and conditions
//	https://issuer.example/userinfo Authorization (caller-headers), those of the namespace, User-Agent: onced

// identityRequest says how the caller of x is asked for.
type identityRequest struct {
	x          *Request
	own        bool // caller-url is a path of the service
	withCookie bool // x has cookies, and caller-url gets them
}

func (c *Callers) identityRequestOf(x *Request) identityRequest {
	q := identityRequest{x: x, own: x.Route.CallerURL[0] == '/'}
	if !hasValue(x.HTTP.Header["Cookie"]) {
		return q
	}
	q.withCookie = q.names("Cookie") || q.own && x.Route.Scope.Has("cookie")
	if !q.withCookie && len(x.Route.CallerHeaders) == 0 && !x.Route.HasPreset() && !q.hasCredential() {
		// Up to release 0.4.0 every host got the cookies. A login that has nothing else keeps working.
		// Presets are newer than that, and so can be strict.
		q.withCookie = true
		c.cookieWarning.Do(func() {
			c.Log.Warn("a request without Authorization has its cookies sent to the host of caller-url. Set caller-headers: [Authorization] to withhold them, or add Cookie if that host checks your sessions",
				"route", x.Route.Path, "url", x.Route.CallerURL)
		})
	}
	return q
}

func hasValue(lines []string) bool {
	return slices.ContainsFunc(lines, func(line string) bool { return line != "" })
}

func (q identityRequest) hasCredential() bool {
	if q.withCookie && len(q.x.Route.CallerHeaders) == 0 {
		return true
	}
	return slices.ContainsFunc(q.x.Route.CredentialHeaders(), func(name string) bool { return hasValue(q.x.HTTP.Header.Values(name)) })
}

// names reports whether caller-headers or the namespace names a header.
func (q identityRequest) names(header string) bool {
	for _, name := range q.x.Route.CredentialHeaders() {
		if strings.EqualFold(name, header) {
			return true
		}
	}
	for _, s := range q.x.Route.Scope {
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
func (q identityRequest) use(name string) headerUse {
	switch {
	case q.names(name), name == "Cookie" && q.withCookie:
		return identifying
	case name == "X-Forwarded-Host", name == "X-Forwarded-Proto": // a host that checks our sessions is part of the service
		if q.own || q.withCookie {
			return identifying
		}
		return withheld
	case !q.own, strings.EqualFold(name, q.x.Route.KeyHeader):
		return withheld
	}
	switch name {
	case "Authorization", "Cookie": // caller-headers leaves it out
		return withheld
	case "Accept": // we read JSON, whatever the client reads
		if accept := strings.Join(q.x.HTTP.Header[name], ","); !strings.Contains(accept, "json") || strings.Contains(accept, "html") {
			return withheld
		}
		return identifying
	case rules.KeyHeader, config.AllowSameHeader, "Prefer", "Expect", "Range", "Accept-Encoding", "Dpop":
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

func (c *Callers) buildIdentityRequest(q identityRequest) (*http.Request, error) {
	in := q.x.HTTP
	target, err := url.Parse(q.x.Route.CallerURL)
	if err != nil { // Validate has reported it
		return nil, err
	}
	h := c.Service.ForwardedHeader(in)
	for name := range h {
		if q.use(name) == withheld && h[name] != nil { // a nil User-Agent keeps net/http from adding its own
			delete(h, name)
		}
	}
	for name, lines := range in.Header {
		if q.names(name) { // even if the service does not get it, such as Onced-Token
			h[name] = lines
		}
	}
	if !q.own && h["User-Agent"] == nil {
		h.Set("User-Agent", "onced") // firewalls reject requests without one
	}
	return &http.Request{Method: http.MethodGet, URL: target, Host: cmp.Or(target.Host, in.Host), Header: h}, nil
}
