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
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/gateway/identity"
	"github.com/onced/onced/gateway/upstream"
	"github.com/onced/onced/internal/httppool"
	"github.com/onced/onced/internal/httpserver"
	"github.com/onced/onced/internal/jsonbody"
	"github.com/onced/onced/internal/loglimit"
	"github.com/onced/onced/internal/protocol"
)

const (
	// otherHostTimeout limits an identity request to another host. One to the service has the route's timeout,
	// as it may wait in the same queue as the requests themselves.
	otherHostTimeout = 5 * time.Second
	maxCallerBody    = 64 << 10
)

type Config struct {
	Context  context.Context // ends them
	Service  *upstream.Service
	Requests *prometheus.CounterVec // counts them, by route and result
	Log      *slog.Logger
}

// Callers sends identity requests, and caches who callers are.
type Callers struct {
	Config
	cache
	pools map[string]*httppool.Pool // by caller-url, if that names a host. A mere path goes to the service

	failureLog, cookieLog loglimit.Throttle
	worked                sync.Map // has each *identity.Route for which caller-url has named a caller
}

// New returns the Callers for some routes. Close it after use.
func New(cfg Config, routes []*identity.Route) *Callers {
	c := &Callers{Config: cfg, pools: map[string]*httppool.Pool{}}
	for _, r := range routes {
		if r.CallerURL != "" && r.CallerURL[0] != '/' && c.pools[r.CallerURL] == nil {
			c.pools[r.CallerURL] = cfg.Service.NewPool()
		}
	}
	return c
}

// Close closes the idle connections to other hosts.
func (c *Callers) Close() {
	for _, p := range c.pools {
		p.Close()
	}
}

// result is the result of an identity request. Several requests may share it, so it has no cookies.
type result struct {
	id      string // a hash of the caller's id, if there is no refusal
	refusal *Refusal
	// lifetime is how long other requests with the same headers may use id. 0: not at all.
	lifetime time.Duration
}

// Refusal is the error for a client whose caller is not known.
type Refusal struct {
	problem    *protocol.Problem
	Why        string   // for operators. It has nothing of the response's body
	Challenges []string // the service's WWW-Authenticate
	Unsent     bool     // no instance of the service could be reached
	login      *url.URL // where the service redirects to, or nil
}

func (r *Refusal) Error() string { return r.problem.Error() }

func (r *Refusal) Unwrap() error { return r.problem }

// forGuests is the advice for requests that caller-url can never identify.
const forGuests = "If this route has guests, the operator can give it namespace: [optional-authorization, optional-cookie:NAME], with each cookie that identifies a user or a guest. " +
	"If all its callers are anonymous, namespace: shared lets them share their keys. A login needs key: off"

var (
	// callerUnknown is the error if the service neither names the caller nor rejects the credentials.
	callerUnknown   = protocol.Unavailable.WithTitle("The caller could not be identified").With("the identity request to the service failed: nothing was claimed, send the same request again. If this lasts, the gateway's log says what the operator must correct in caller-url or caller-id")
	callerRejected  = protocol.Unauthenticated.With("the service does not accept these credentials: nothing was claimed. Renew them, and send the same request again, with the same key. " + forGuests)
	callerForbidden = protocol.Forbidden.With("the service does not allow these credentials: nothing was claimed")
)

// Request is a client's request, and what Identify has learned about it.
type Request struct {
	HTTP  *http.Request
	Route *identity.Route
	Form  bool // a browser has submitted it, and follows a redirect to the login

	Cached     bool     // the id is that of an earlier identity request
	SetCookies []string // the Set-Cookie lines for the client (cookies.go)
	Login      string   // where a browser logs in, if the service has said that its login has ended

	own        bool // caller-url is a path of the service
	withCookie bool // the request has cookies, and caller-url gets them
}

// Identify returns the identity.CallerID of the caller of x, or why the request is refused.
func (c *Callers) Identify(x *Request) (string, *Refusal) {
	x.own = x.Route.CallerURL[0] == '/'
	x.withCookie = hasValue(x.HTTP.Header["Cookie"]) && (x.names("Cookie") || x.own && x.Route.Scope.Has("cookie"))
	found := c.find(x)
	if found.refusal != nil && found.refusal.login != nil {
		x.Login = loginLocation(found.refusal.login, x)
	}
	return found.id, found.refusal
}

func (c *Callers) find(x *Request) result {
	names := x.Route.CredentialHeaders()
	if x.withCookie && len(x.Route.CallerHeaders) == 0 || slices.ContainsFunc(names, func(name string) bool { return hasValue(x.HTTP.Header.Values(name)) }) {
		x.Cached = true
		return c.cached(x.cacheKey(), x.withCookie, func() result {
			x.Cached = false
			return c.askCaller(x)
		})
	}
	list := strings.Join(names, " or ")
	refusal := &Refusal{
		problem: protocol.Unauthenticated.With("send your credentials in the header " + list + ": keys are scoped to their caller. " + forGuests),
		Why:     "the request has no " + list + " for caller-url. Name the header with the credentials in caller-headers, and give guests a route with another namespace",
	}
	if x.own && x.Form { // the session cookie has expired, so ask where the login page is
		if asked := c.askCaller(x).refusal; asked != nil {
			refusal.login = asked.login
		}
	}
	return result{refusal: refusal}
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
	refusal := c.askCaller(x).refusal
	return refusal != nil && refusal.login != nil && refusal.login.Host == to.Host && refusal.login.Path == to.Path
}

// askCaller sends the identity request. It goes on if the client disconnects, since other requests
// may wait for the result.
func (c *Callers) askCaller(x *Request) result {
	timeout := otherHostTimeout
	if x.own {
		timeout = max(timeout, x.Route.Timeout)
	}
	ctx, cancel := context.WithTimeout(c.Context, timeout)
	defer cancel()
	found, err := c.sendIdentityRequest(ctx, x, "")
	if errors.Is(err, errHeader) {
		for _, name := range x.suspectHeaders() {
			if without, _ := c.sendIdentityRequest(ctx, x, name); without.id != "" {
				if found, err = c.sendIdentityRequest(ctx, x, ""); errors.Is(err, errHeader) { // or the error has passed by itself
					found, err = without, nil
				}
				break
			}
		}
	}
	label := "named"
	switch {
	case err != nil:
		if ctx.Err() != nil {
			err = fmt.Errorf("no complete response within %v: make that endpoint faster: %w", timeout, err)
		}
		label, found = "failed", result{refusal: &Refusal{problem: callerUnknown, Unsent: errors.Is(err, upstream.ErrUnreachable), Why: "the identity request to caller-url fails: " + err.Error()}}
		httpserver.WarnThrottled(&c.failureLog, httpserver.Traced(c.Log, x.HTTP), "the identity request to caller-url failed, so requests with a key get 503", "route", x.Route.Path, "url", x.Route.CallerURL, "err", err)
	case found.refusal != nil:
		label = "refused"
	}
	c.Requests.WithLabelValues(x.Route.Path, label).Inc()
	return found
}

func (c *Callers) sendIdentityRequest(ctx context.Context, x *Request, without string) (result, error) {
	r, err := c.buildIdentityRequest(x)
	if err != nil {
		return result{}, err
	}
	r.Header.Del(without)
	send := c.Service.Send
	if !x.own {
		send = c.pools[x.Route.CallerURL].Send
	}
	res, err := send(r.WithContext(ctx))
	if err != nil {
		return result{}, err
	}
	defer res.Body.Close()
	c.takeCookies(x, r.URL.Host, res.Header["Set-Cookie"]) // whatever the status: the old cookies may be used up
	if refusal := c.refusalOf(x, r.URL, res); refusal != nil {
		return result{refusal: refusal}, nil
	}
	id, err := readCallerID(res, x.Route.CallerID)
	if errors.Is(err, errNobody) {
		if _, worked := c.worked.Load(x.Route); !worked {
			httpserver.WarnThrottled(&c.failureLog, c.Log, "caller-url has not identified any caller yet: either this session has expired, or caller-id is wrong and all requests with a key get 401",
				"route", x.Route.Path, "url", x.Route.CallerURL, "err", err)
		}
		noID := protocol.Unauthenticated.With("caller-url returned no caller id, and nothing was claimed. If the login has ended, log in, and send the same request again, with the same key. " +
			"Otherwise the operator must correct the configuration: " + err.Error() + ". " + forGuests)
		return result{refusal: &Refusal{problem: noID, Why: "caller-url returned no caller id: " + err.Error()}}, nil
	}
	if err != nil {
		return result{}, err
	}
	c.worked.LoadOrStore(x.Route, true)
	return result{id: id, lifetime: x.lifetime(res.Header)}, nil
}

// refusalOf returns the error for the client if the status says that its credentials are not valid,
// and otherwise nil. A redirect leads to a login page, unless it leads to caller-url itself, with
// another scheme or trailing slash.
func (c *Callers) refusalOf(x *Request, asked *url.URL, res *http.Response) *Refusal {
	status := res.StatusCode
	if status != http.StatusUnauthorized && status != http.StatusForbidden && status/100 != 3 {
		return nil
	}
	refusal := &Refusal{problem: callerRejected, Challenges: res.Header.Values("WWW-Authenticate"),
		Why: fmt.Sprintf("caller-url responds with %d. Check that it accepts the same credentials as this route, and that caller-headers names them", status)}
	if !x.own {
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
		httpserver.WarnThrottled(&c.failureLog, c.Log, refusal.Why, "route", x.Route.Path, "url", x.Route.CallerURL, "to", (&url.URL{Scheme: to.Scheme, Host: to.Host, Path: to.Path}).String())
	case x.own || to.Host != "": // a path on another host may be out of the browser's reach
		refusal.login = asked.ResolveReference(to)
	}
	return refusal
}

var (
	// errNobody: many frameworks respond with null, {}, {"user":null} or no body when a login has ended.
	errNobody = errors.New("its response has no text or number")
	errHeader = errors.New("it must accept a GET with the headers of the client's request") // see suspectHeaders
)

// readCallerID returns a hash of the id in the response to an identity request. fields is the
// setting caller-id. Errors say what to change, and have nothing of the response's body.
func readCallerID(res *http.Response, fields []string) (string, error) {
	switch status := res.StatusCode; {
	case status/100 == 4 && status != http.StatusNotFound && status != http.StatusTooManyRequests:
		return "", fmt.Errorf("it responded with %d: %w", status, errHeader)
	case status/100 != 2:
		return "", fmt.Errorf("it responded with %d: it must respond to GET with 200, or with 401 if the credentials are not valid", status)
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
	text, _ := jsonbody.JSONText(body) // if it is no JSON, no field is found
	var ids []string
	for _, field := range fields {
		var id string
		if name, ok := strings.CutPrefix(field, "header:"); ok {
			id = strings.Join(res.Header.Values(name), ", ")
		} else if id, err = idInBody(text, field); err != nil {
			return "", err
		}
		if id == "" {
			return "", fmt.Errorf("%w in %s: set caller-id to the JSON field, or the header:NAME, that identifies the caller", errNobody, field)
		}
		ids = append(ids, id)
	}
	return identity.CallerID(ids...), nil
}

// idInBody returns the id in a field of a JSON body, or "" if the body says that there is none. A
// body that is no JSON, such as a maintenance page, says nothing about the login, and is an error.
func idInBody(body []byte, field string) (string, error) {
	value := jsonbody.FindField(body, field)
	switch kind := value.Kind(); {
	case kind == 't', kind == '{', kind == '[':
		return "", fmt.Errorf("the field %s of its response is neither text nor a number: set caller-id to the field that identifies the caller", field)
	case len(value) == 0 && len(bytes.TrimSpace(body)) > 0 && !json.Valid(body):
		return "", errors.New("its response is not JSON: use a path that returns JSON, or set caller-id to header:NAME")
	}
	return jsonbody.TextOf(value), nil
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
