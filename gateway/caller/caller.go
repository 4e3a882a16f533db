// Package caller finds out who sent a request.
//
// With the setting caller-url, the gateway asks the service who the caller is. This GET is the
// identity request. The caller's id becomes the key's scope. So a key is still found
// after its caller's token was renewed, and only the service checks credentials:
//
//	12:00:00  POST /charges with token 1   GET /me with token 1 returns {"sub":"7"}. The request runs
//	12:00:02  another key, with token 1    the id is cached for up to 60 s
//	12:00:05  the retry, with token 2      GET /me with token 2 returns {"sub":"7"}. It is replayed
//
// If the service does not name the caller, the request is refused. With a fallback namespace, a
// retry would not find its key, and would run a second time.
//
// request.go chooses the headers of the identity request, cache.go says when its
// response is reused, and cookies.go passes on the cookies that it sets.
package caller

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/onced/onced/gateway/identity"
	"github.com/onced/onced/gateway/upstream"
	"github.com/onced/onced/internal/rules"
	"github.com/onced/onced/wire"
)

const (
	callerTimeout = 5 * time.Second // for an identity request
	maxCallerBody = 64 << 10
)

// result is the result of an identity request. Several requests may share it, so it has no cookies.
type result struct {
	id      string // a hash of the caller's id, if there is no refusal
	refusal *Refusal
	// lifetime is how long other requests with the same headers may use id. 0: not at all.
	lifetime time.Duration
}

// Refusal is the error for a client whose caller is not known.
type Refusal struct {
	problem    *rules.Problem
	Why        string   // for operators. It has nothing of the response's body
	Challenges []string // the service's WWW-Authenticate
	Unsent     bool     // no instance of the service could be reached
	login      *url.URL // where the service redirects to, or nil
}

func (r *Refusal) Error() string { return r.problem.Error() }

func (r *Refusal) Unwrap() error { return r.problem }

var (
	// callerUnknown is the error if the service neither names the caller nor rejects the credentials.
	callerUnknown   = rules.Unavailable.WithTitle("The caller could not be identified").With("the identity request to the service failed: nothing was claimed, send the same request again")
	callerRejected  = wire.Unauthenticated.With("the service does not accept these credentials: nothing was claimed. Renew them, and send the same request again, with the same key")
	callerForbidden = wire.Forbidden.With("the service does not allow these credentials: nothing was claimed")
)

// Request is a client's request, and what Identify has learned about it.
type Request struct {
	HTTP  *http.Request
	Route *identity.Route
	Form  bool // a browser has submitted it, and follows a redirect to the login

	Cached     bool     // the id is that of an earlier identity request
	SetCookies []string // the Set-Cookie lines for the client (cookies.go)
	Login      string   // where a browser logs in, if the service has said that its login has ended
	forService []string // the Set-Cookie lines that UpdateCookies applies
}

// Identify returns the identity.CallerID of the caller of x, or why the request is refused.
func (c *Callers) Identify(x *Request) (string, *Refusal) {
	q := c.identityRequestOf(x)
	var found result
	if q.hasCredential() {
		x.Cached = true
		found = c.cached(q.cacheKey(), q.withCookie, func() result {
			x.Cached = false
			return c.askCaller(q)
		})
	} else {
		found.refusal = c.refuseAnonymous(q)
	}
	if found.refusal != nil && found.refusal.login != nil {
		x.Login = loginLocation(found.refusal.login, x)
	}
	return found.id, found.refusal
}

// RedirectsToLogin reports whether res, the response to x, leads to the login page. A login can end while
// its id is cached. The redirect then looks like that after a purchase, and must not be recorded as one.
// So caller-url is asked again: it leads to the same page if the login has ended.
func (c *Callers) RedirectsToLogin(x *Request, res *http.Response) bool {
	if !x.Cached || res.StatusCode/100 != 3 {
		return false
	}
	to, err := x.HTTP.URL.Parse(res.Header.Get("Location"))
	if err != nil || strings.Trim(to.Path, "/") == "" { // buyers may be sent to the home page too
		return false
	}
	refusal := c.askCaller(c.identityRequestOf(x)).refusal
	return refusal != nil && refusal.login != nil && refusal.login.Host == to.Host && refusal.login.Path == to.Path
}

// refuseAnonymous returns the error for a request without credentials. A browser has none once its
// session cookie has expired, so for a form the service is asked where its login page is.
func (c *Callers) refuseAnonymous(q identityRequest) *Refusal {
	names := strings.Join(q.x.Route.CredentialHeaders(), " or ")
	refusal := &Refusal{
		problem: wire.Unauthenticated.With("send your credentials in the header " + names + ": keys are scoped to their caller"),
		Why:     "the request has no " + names + " for caller-url. Name the header with the credentials in caller-headers, and give guests a route with another namespace",
	}
	if q.own && q.x.Form {
		if asked := c.askCaller(q).refusal; asked != nil {
			refusal.login = asked.login
		}
	}
	return refusal
}

// askCaller sends the identity request. It goes on if the client disconnects, since other requests
// may wait for the result.
func (c *Callers) askCaller(q identityRequest) result {
	x := q.x
	ctx, cancel := context.WithTimeout(c.Context, c.Timeout)
	defer cancel()
	found, err := c.sendIdentityRequest(ctx, q)
	label := "named"
	switch {
	case err != nil:
		if ctx.Err() != nil {
			err = fmt.Errorf("no complete response within %v: make that endpoint faster: %w", c.Timeout, err)
		}
		label, found = "failed", result{refusal: &Refusal{problem: callerUnknown, Unsent: errors.Is(err, upstream.ErrUnreachable), Why: "the identity request to caller-url fails: " + err.Error()}}
		wire.WarnThrottled(&c.failureLog, wire.Traced(c.Log, x.HTTP), "the identity request to caller-url failed, so requests with a key get 503", "route", x.Route.Path, "url", x.Route.CallerURL, "err", err)
	case found.refusal != nil:
		label = "refused"
	}
	c.Requests.WithLabelValues(x.Route.Path, label).Inc()
	return found
}

func (c *Callers) sendIdentityRequest(ctx context.Context, q identityRequest) (result, error) {
	r, err := c.buildIdentityRequest(q)
	if err != nil {
		return result{}, err
	}
	send := c.Service.Send
	if !q.own {
		send = c.pools[q.x.Route.CallerURL].Send
	}
	res, err := send(r.WithContext(ctx))
	if err != nil {
		return result{}, err
	}
	defer res.Body.Close()
	q.passCookies(res.Header["Set-Cookie"]) // whatever the status: the old cookies may be used up
	if refusal := c.refusalOf(q, r.URL, res); refusal != nil {
		_, _ = io.CopyN(io.Discard, res.Body, 4<<10) // so that the connection can be used again
		return result{refusal: refusal}, nil
	}
	id, err := readCallerID(res, q.x.Route.CallerID)
	if nobody, ok := errors.AsType[*nobodyError](err); ok {
		if _, worked := c.worked.Load(q.x.Route); !worked {
			wire.WarnThrottled(&c.failureLog, c.Log, "caller-url has not identified any caller yet: either this session has expired, or caller-id is wrong and all requests with a key get 401",
				"route", q.x.Route.Path, "url", q.x.Route.CallerURL, "err", nobody)
		}
		return result{refusal: &Refusal{problem: callerRejected, Why: "caller-url returned no caller id: " + nobody.Error()}}, nil
	}
	if err != nil {
		return result{}, err
	}
	c.worked.LoadOrStore(q.x.Route, true)
	return result{id: id, lifetime: q.lifetime(res.Header)}, nil
}

// refusalOf returns the error for the client if the status says that its credentials are not valid,
// and otherwise nil. A redirect leads to a login page, unless it leads to caller-url itself, with
// another scheme or trailing slash.
func (c *Callers) refusalOf(q identityRequest, asked *url.URL, res *http.Response) *Refusal {
	status := res.StatusCode
	if status != http.StatusUnauthorized && status != http.StatusForbidden && status/100 != 3 {
		return nil
	}
	refusal := &Refusal{problem: callerRejected, Challenges: res.Header.Values("WWW-Authenticate"),
		Why: fmt.Sprintf("caller-url responds with %d. Check that it accepts the same credentials as this route, and that caller-headers names them", status)}
	if !q.own {
		refusal.Why += ". An issuer's userinfo rejects tokens without the scope openid, and many tokens that were issued for an API"
	}
	if status == http.StatusForbidden {
		refusal.problem = callerForbidden
	}
	to, err := url.Parse(res.Header.Get("Location"))
	switch {
	case status/100 != 3 || err != nil || to.Host == "" && to.Path == "":
	case to.Path != "" && strings.TrimSuffix(to.Path, "/") == strings.TrimSuffix(asked.Path, "/"):
		refusal.Why = "caller-url redirects to itself, so requests with a key get 401: correct its trailing slash, or have the load balancer send X-Forwarded-Proto"
		wire.WarnThrottled(&c.failureLog, c.Log, refusal.Why, "route", q.x.Route.Path, "url", q.x.Route.CallerURL, "to", (&url.URL{Scheme: to.Scheme, Host: to.Host, Path: to.Path}).String())
	case q.own || to.Host != "": // a path on another host may be out of the browser's reach
		refusal.login = asked.ResolveReference(to)
	}
	return refusal
}

// nobodyError says that a successful response lacks the id. Many frameworks respond like that when
// a login has ended: with null, {}, {"user":null} or no body.
type nobodyError struct{ field string }

func (e *nobodyError) Error() string {
	return "its response has no text or number in " + e.field + ": set caller-id to the JSON field, or the header:NAME, that identifies the caller"
}

// readCallerID returns a hash of the id in the response to an identity request. fields is the
// setting caller-id. Errors say what to change, and have nothing of the response's body.
func readCallerID(res *http.Response, fields []string) (string, error) {
	if res.StatusCode/100 != 2 {
		return "", fmt.Errorf("it responded with %d: it must respond to GET with 200, or with 401 if the credentials are not valid", res.StatusCode)
	}
	body, err := io.ReadAll(io.LimitReader(res.Body, maxCallerBody+1))
	if err != nil {
		return "", fmt.Errorf("read its response: %w", err)
	}
	if len(body) > maxCallerBody {
		return "", errors.New("its response is longer than 64 KiB: use a path that returns little more than the id")
	}
	if len(fields) == 0 {
		fields = []string{"sub"}
	}
	text, _ := wire.JSONText(body) // if it is no JSON, no field is found
	var ids []string
	for _, field := range fields {
		var id string
		if name, ok := strings.CutPrefix(field, "header:"); ok {
			id = strings.Join(res.Header.Values(name), ", ")
		} else if id, err = idInBody(text, field); err != nil {
			return "", err
		}
		if id == "" {
			return "", &nobodyError{field}
		}
		ids = append(ids, id)
	}
	return identity.CallerID(ids...), nil
}

// idInBody returns the id in a field of a JSON body, or "" if the body says that there is none. A
// body that is no JSON, such as a maintenance page, says nothing about the login, and is an error.
func idInBody(body []byte, field string) (string, error) {
	value := wire.FindField(body, field)
	switch kind := value.Kind(); {
	case kind == 't', kind == '{', kind == '[':
		return "", fmt.Errorf("the field %s of its response is neither text nor a number: set caller-id to the field that identifies the caller", field)
	case len(value) == 0 && len(bytes.TrimSpace(body)) > 0 && !json.Valid(body):
		return "", errors.New("its response is not JSON: use a path that returns JSON, or set caller-id to header:NAME")
	}
	return identity.TextOf(value), nil
}

// loginLocation returns where a browser logs in. login is the service's redirect for the identity
// request, such as /login?next=/me. After the login the customer should return to the form instead
// of /me, so such a parameter gets the path of the form's page: /login?next=/checkout.
func loginLocation(login *url.URL, x *Request) string {
	asked, _ := url.Parse(x.Route.CallerURL) // it was parsed for the identity request
	back := x.HTTP.URL
	if page, err := url.Parse(x.HTTP.Referer()); err == nil && page.Host == cmp.Or(x.HTTP.Header.Get("X-Forwarded-Host"), x.HTTP.Host) {
		back = page
	}
	to, query := *login, login.Query()
	for name := range query {
		if next, err := url.Parse(query.Get(name)); err == nil && next.Path != "" && next.Path == asked.Path {
			next.Path, next.RawPath, next.RawQuery = "/"+strings.TrimLeft(back.Path, `/\`), back.RawPath, back.RawQuery // //host would name another site
			query.Set(name, next.String())
			to.RawQuery = query.Encode()
		}
	}
	return to.String()
}
