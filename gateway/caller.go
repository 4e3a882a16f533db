package gateway

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/onced/onced/internal/pool"
	"github.com/onced/onced/internal/rules"
	"github.com/onced/onced/wire"
)

// With the setting caller-url, the gateway asks the service who the caller is. We call this GET a
// question. The caller's id becomes the namespace, which says whose a key is (namespace.go). So a
// key is still found after its caller's token was renewed, and only the service checks credentials:
//
//	12:00:00  POST /charges with token 1   GET /me with token 1 is answered {"sub":"7"}. The request runs
//	12:00:02  another key, with token 1    the id is used again without a question, for 60 s
//	12:00:05  the retry, with token 2      GET /me with token 2 is answered {"sub":"7"}. It is replayed
//
// If the service does not name the caller, the request is refused. With a fallback namespace, a
// retry would not find its key, and would run a second time.

// CallerNamespace is the word in Settings.Namespace that stands for the id from caller-url.
const CallerNamespace = "caller"

const (
	callerTimeout = 5 * time.Second // for the answer to a question
	callerTTL     = time.Minute     // how long a caller's id is cached
	maxCallerBody = 64 << 10
	// maxCallers is how many ids are kept in each half of the cache: some 20 MiB in all.
	maxCallers = 50_000
)

// callers asks who callers are, and remembers the answers.
type callers struct {
	pools        map[string]*pool.Pool // by caller-url, if that names a host. A mere path goes to the service
	timeout, ttl time.Duration         // callerTimeout and callerTTL. Tests set shorter times

	mu sync.Mutex
	// recent and older are the two halves of the cache, by digestOfQuestion. New questions go into
	// recent. When that is full, it replaces older.
	recent, older map[[sha256.Size]byte]*callerQuestion
}

// callerQuestion is one question, which all requests with the same credentials share.
type callerQuestion struct {
	askedAt  time.Time
	answered chan struct{} // closed once the fields below are set
	id       string        // a hash of the caller's id, if there is no refusal
	refusal  *rules.Problem
	// challenges is the service's WWW-Authenticate, for a refusal.
	challenges []string
}

func newCallers(cfg Config, routes []*route) *callers {
	c := &callers{pools: map[string]*pool.Pool{}, timeout: callerTimeout, ttl: callerTTL, recent: map[[sha256.Size]byte]*callerQuestion{}}
	for _, r := range routes {
		if r.CallerURL != "" && r.CallerURL[0] != '/' && c.pools[r.CallerURL] == nil {
			c.pools[r.CallerURL] = pool.New(cfg.IdleTimeout)
		}
	}
	return c
}

// callerOf returns a hash of the id of the caller of x, or the error for the client.
func (g *Gateway) callerOf(x *exchange) (string, error) {
	r, err := g.callerRequest(x)
	if err != nil {
		return "", err
	}
	digest := digestOfQuestion(r, x.route.CallerID)
	q, isNew := g.callers.question(digest)
	if isNew {
		g.askCaller(x, r, digest, q)
	}
	<-q.answered
	if q.refusal != nil {
		if len(q.challenges) > 0 {
			x.w.Header()["Www-Authenticate"] = slices.Clone(q.challenges)
		}
		return "", q.refusal
	}
	return q.id, nil
}

// callerHeaders returns the names of the headers that have a caller's credentials.
func (s Settings) callerHeaders() []string {
	if len(s.CallerHeaders) == 0 {
		return []string{"Authorization", "Cookie"}
	}
	return s.CallerHeaders
}

// callerRequest returns the question about the caller of x. It has only the headers that can
// identify the caller: they are part of the cache key, so any other would cause more misses.
func (g *Gateway) callerRequest(x *exchange) (*http.Request, error) {
	h := http.Header{}
	copyHeader := func(name string) {
		if values := x.r.Header.Values(name); strings.Join(values, "") != "" {
			h[http.CanonicalHeaderKey(name)] = values
		}
	}
	for _, name := range x.route.callerHeaders() {
		copyHeader(name)
	}
	if len(h) == 0 {
		return nil, wire.Unauthenticated.With("send your credentials in the header " + strings.Join(x.route.callerHeaders(), " or ") + ": they say whose key this is")
	}
	for _, s := range x.route.namespace { // the other parts of the namespace, such as the tenant's header
		switch s.kind {
		case "authorization", "header":
			copyHeader(cmp.Or(s.name, "Authorization"))
		case "cookie":
			copyHeader("Cookie")
		}
	}
	copyHeader("X-Forwarded-Host")
	copyHeader("X-Forwarded-Proto")
	setForwardedOrigin(h, x.r)
	if h["User-Agent"] == nil {
		h["User-Agent"] = nil // without this entry net/http adds its own
	}
	target, err := url.Parse(x.route.CallerURL)
	if err != nil { // Mistakes has reported it
		return nil, err
	}
	return &http.Request{Method: http.MethodGet, URL: target, Host: cmp.Or(target.Host, x.r.Host), Header: h}, nil
}

// digestOfQuestion returns the cache key of a question: a hash of r, and of the setting caller-id.
func digestOfQuestion(r *http.Request, fields []string) [sha256.Size]byte {
	d := rules.NewDigest().Add([]byte(r.URL.String())).Add([]byte(r.Host)).Add([]byte(strings.Join(fields, "\n")))
	for _, name := range slices.Sorted(maps.Keys(r.Header)) {
		d.Add([]byte(name)).Add([]byte(strings.Join(r.Header[name], "\n")))
	}
	return [sha256.Size]byte(d.Sum(nil))
}

// question returns the question with this digest that is in flight or recently answered. If there
// is none, it adds a new one: pass it to askCaller.
func (c *callers) question(digest [sha256.Size]byte) (q *callerQuestion, isNew bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if q = cmp.Or(c.recent[digest], c.older[digest]); q != nil && time.Since(q.askedAt) < c.ttl {
		return q, false
	}
	if len(c.recent) >= maxCallers {
		c.recent, c.older = map[[sha256.Size]byte]*callerQuestion{}, c.recent
	}
	q = &callerQuestion{askedAt: time.Now(), answered: make(chan struct{}), refusal: rules.Internal} // until askCaller has an answer
	c.recent[digest] = q
	return q, true
}

// finish wakes the requests that wait for q. A refusal is removed from the cache.
func (c *callers) finish(digest [sha256.Size]byte, q *callerQuestion) {
	if q.refusal != nil {
		c.mu.Lock()
		delete(c.recent, digest)
		delete(c.older, digest)
		c.mu.Unlock()
	}
	close(q.answered)
}

// callerUnknown is the answer if the service neither names the caller nor refuses the credentials.
var callerUnknown = rules.Unavailable.With("the service did not say who the caller is: nothing was claimed, send the same request again")

// askCaller sends r, and stores the answer in q. It goes on if the client of x disconnects, since
// other requests may wait for it.
func (g *Gateway) askCaller(x *exchange, r *http.Request, digest [sha256.Size]byte, q *callerQuestion) {
	defer g.callers.finish(digest, q)
	ctx, cancel := context.WithTimeout(g.Context, g.callers.timeout)
	defer cancel()
	send := g.upstreams.send
	if other := g.callers.pools[x.route.CallerURL]; other != nil {
		send = other.Send
	}
	res, err := send(r.WithContext(ctx))
	if err == nil {
		defer res.Body.Close()
		if q.refusal = refusalOf(res.StatusCode); q.refusal != nil {
			q.challenges = res.Header.Values("WWW-Authenticate")
			g.logMisdirected(x, r, res)
			g.met.callers.WithLabelValues(x.routeName(), "refused").Inc()
			_, _ = io.CopyN(io.Discard, res.Body, 4<<10) // so that the connection can be used again
			return
		}
		q.id, err = readCallerID(res, x.route.CallerID)
	}
	if err == nil {
		g.met.callers.WithLabelValues(x.routeName(), "named").Inc()
		return
	}
	if ctx.Err() != nil {
		err = fmt.Errorf("no whole answer came within %v: make it faster: %w", g.callers.timeout, err)
	}
	q.refusal = callerUnknown
	g.met.callers.WithLabelValues(x.routeName(), "failed").Inc()
	wire.WarnThrottled(&g.callerLog, wire.Traced(g.log, x.r), "caller-url does not name the caller, so requests with a key get 503", "route", x.routeName(), "url", x.route.CallerURL, "err", err)
}

// logMisdirected warns if caller-url redirects to itself, with another scheme or trailing slash.
// refusalOf takes any redirect for one to a login page, so every caller gets 401 then.
func (g *Gateway) logMisdirected(x *exchange, r *http.Request, res *http.Response) {
	to, err := url.Parse(res.Header.Get("Location"))
	if err != nil || to.Path == "" || strings.TrimSuffix(to.Path, "/") != strings.TrimSuffix(r.URL.Path, "/") {
		return
	}
	wire.WarnThrottled(&g.callerLog, g.log, "caller-url redirects to itself, so requests with a key get 401: correct its last slash, or have the load balancer send X-Forwarded-Proto",
		"route", x.routeName(), "url", x.route.CallerURL, "to", to.Scheme+":"+to.Path)
}

// refusalOf returns the error for the client if a status says that its credentials are not valid,
// and otherwise nil. A redirect leads to a login page.
func refusalOf(status int) *rules.Problem {
	switch {
	case status == http.StatusForbidden:
		return wire.Forbidden.With("the service does not allow these credentials: nothing was claimed")
	case status == http.StatusUnauthorized, status/100 == 3:
		return wire.Unauthenticated.With("the service does not accept these credentials: nothing was claimed. Renew them, and send the same request again, with the same key")
	}
	return nil
}

// readCallerID returns a hash of the id in the answer to a question. fields is the setting
// caller-id. Errors say what to change, and have nothing of the answer's body.
func readCallerID(res *http.Response, fields []string) (string, error) {
	if res.StatusCode/100 != 2 {
		return "", fmt.Errorf("it answered %d: it must answer GET with 200, or with 401 if the credentials are not valid", res.StatusCode)
	}
	body, err := io.ReadAll(io.LimitReader(res.Body, maxCallerBody+1))
	if err != nil {
		return "", fmt.Errorf("read its answer: %w", err)
	}
	if len(body) > maxCallerBody {
		return "", errors.New("its answer is longer than 64 KiB: use a path that says little more than the id")
	}
	if len(fields) == 0 {
		fields = []string{"sub"}
	}
	text, _ := wire.JSONText(body) // if it is no JSON, no field is found
	d := rules.NewDigest()
	for _, field := range fields {
		var id string
		if name, ok := strings.CutPrefix(field, "header:"); ok {
			id = strings.Join(res.Header.Values(name), ", ")
		} else {
			id = textOf(wire.FindField(text, field))
		}
		if id == "" {
			return "", fmt.Errorf("its answer has no text or number in %s: say in caller-id which field of its JSON, or which header:NAME, names the caller", field)
		}
		d.Add([]byte(id))
	}
	return string(d.Sum(nil)), nil
}
