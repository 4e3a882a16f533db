package gateway

import (
	"cmp"
	"errors"
	"net/http"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/rules"
	"github.com/onced/onced/wire"
)

// exchange is one request and its answer.
type exchange struct {
	w     *responseWriter
	r     *http.Request
	route *route  // nil if the request matches none, and is passed through
	key   fsm.Key // the key, and the namespace, which says whose key it is
	// formerNamespace is the namespace that a gateway of release 0.1.0 uses for the request, or ""
	// if it is the same.
	formerNamespace string
	tokenName       string // of the caller's token, for the audit log
	// subject is who the request's JWT claims to be for, if the namespace is a hash of that JWT.
	subject *fsm.Subject
	// rawKey is the key as the client sent it.
	rawKey string
	// body is the request body, if it is in memory. reserved is how many bytes of request and
	// answer count as buffered.
	body         []byte
	reserved     int64
	upstreamTook time.Duration // from sending the request to the answer
	outcome      outcome
}

// ServeHTTP answers one request. It passes the request through, or claims its key. Once a request
// with a key has arrived completely, it runs to its end even if the client disconnects.
func (g *Gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	removeHTTPUpgrade(r.Header)
	x := &exchange{w: &responseWriter{ResponseWriter: w, timeout: g.writeTimeout, http10: !r.ProtoAtLeast(1, 1), last: !hasClearEnd(r)}, r: r}
	g.setRoute(x, g.routeOf(r))
	startedAt := time.Now()
	defer func() { _ = x.w.boundWrite() }() // net/http still flushes the answer after this function
	defer func() {
		took := time.Since(startedAt)
		g.met.observe(x, took)
		if g.cfg.AccessLog {
			g.logAccess(x, took)
		}
	}()
	defer func() { g.recovered(x, recover()) }()
	defer g.inFlight.Add(-1)
	if err := g.serve(x); err != nil {
		g.refuse(x, err)
	}
}

// setRoute sets the route, which also decides how the gateway's own answers look.
func (g *Gateway) setRoute(x *exchange, route *route) {
	x.route = route
	x.w.pages = rules.Pages{Origin: x.r.Header.Get("Origin"), Listed: cmp.Or(route, g.fallback).CORSOrigins}
	x.w.protocol = g.protocolOf(x.r, route)
	x.w.repeated = x.w.protocol.echoedHeaders(x.r.Header)
}

// serve answers the request, or returns an error for refuse.
func (g *Gateway) serve(x *exchange) error {
	if g.inFlight.Add(1) > int64(g.cfg.MaxInFlight) {
		return rules.Overloaded
	}
	if beenHere(x.r.Header, g.pseudonym()) {
		// This request was sent by a gateway of the same service. By this header it learns that
		// nothing has run.
		x.w.Header().Set("Via", "1.1 "+g.pseudonym())
		return wire.LoopDetected
	}
	if err := checkTarget(x); err != nil {
		return err
	}
	if x.r.URL.Path == rules.CancelPath {
		return g.cancelKey(x)
	}
	if x.route == nil || x.route.Key == KeyOff {
		return g.passThrough(x)
	}
	defer g.releaseBuffers(x)
	keyed, err := g.findKey(x)
	if err != nil {
		return err
	}
	if !keyed {
		g.noteGap(x, x.route.noKey)
		return g.passThrough(x)
	}
	if method := strings.ToUpper(x.r.Method); method != x.r.Method {
		return rules.BadRequest.With("methods are case-sensitive: send " + method + ", not " + x.r.Method)
	}
	if err := g.findNamespace(x); err != nil {
		return err
	}
	if !x.route.namespace.namesCaller(x.r) {
		g.noteGap(x, x.route.noCredential)
	}
	done, err := g.perNamespace.Take(x.key.Namespace) // one namespace cannot use up all requests in flight
	if err != nil {
		return err
	}
	defer done()
	if x.route.KeyField == "" { // otherwise findKey has read the body
		if err := g.hold(x, x.route.MaxRequest); err != nil {
			return err
		}
	}
	return g.claim(x)
}

// checkTarget refuses CONNECT, and any other request whose target is not a path.
func checkTarget(x *exchange) error {
	if x.r.Method == http.MethodConnect {
		x.w.Header().Set("Allow", "GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS, TRACE")
		return wire.MethodNotAllowed.With("the gateway does not open tunnels")
	}
	// A target such as http://host has an empty path (RFC 9112, section 3.2.2).
	if path := x.r.URL.Path; x.r.URL.Opaque != "" || path != "" && path[0] != '/' {
		return rules.BadRequest.With("the target of the request is not a path: begin it with /, or with http:// and a host")
	}
	return nil
}

// wait returns how long the request may wait for another one with its key. If the client names a
// time with Prefer: wait, preferred is true, and the wait is at most limit. Otherwise the setting
// of the route counts.
func (x *exchange) wait(limit time.Duration) (wait time.Duration, preferred bool) {
	if wait, preferred = rules.WaitPreference(x.r.Header); preferred {
		return min(wait, limit).Truncate(time.Second), true
	}
	return x.route.Wait, false
}

// findKey finds the key. It returns false if there is none, and the route does not require one. If
// the key is in the body, findKey reads the whole body into memory.
func (g *Gateway) findKey(x *exchange) (keyed bool, err error) {
	if x.route.KeyField == "" {
		x.key.Key, x.rawKey, err = x.route.parseKey(x.r.Header)
	} else {
		x.key.Key, err = g.findBodyKey(x)
		x.rawKey = rules.FormatKey(x.key.Key)
	}
	if errors.Is(err, rules.KeyMissing) && x.route.Key != KeyRequired {
		return false, nil
	}
	return err == nil, err
}

// withNamespace returns p with the namespace of the key. An operator needs it to settle the key.
func (x *exchange) withNamespace(p *rules.Problem) *rules.Problem {
	q := *p
	q.Fields = append(slices.Clone(p.Fields), rules.Field{Name: "namespace", Value: wire.AppendString(nil, x.key.Namespace)})
	return &q
}

// refuse sends err to the client. It logs unexpected errors, and those of the cluster.
func (g *Gateway) refuse(x *exchange, err error) {
	p := wire.ProblemOf(err)
	if x.outcome == none {
		x.outcome = outcomeOf(p)
	}
	if p.Status >= http.StatusInternalServerError && p != rules.QuotaExceeded && !errors.As(err, new(*rules.Problem)) {
		wire.Traced(g.log, x.r).Warn("gateway request failed", "route", x.routeName(), "method", x.r.Method, "problem", p.Slug, "namespace", x.key.Namespace, "key", x.key.Hash(), "err", err)
	}
	if wire.Refused(p.Status) {
		g.cfg.Audit.Write(x.r, x.tokenName, x.routeName(), x.key.Hash(), p.Status)
	}
	if x.w.status != 0 {
		// Part of the answer is already sent. Only closing the connection shows the client that the
		// rest is missing.
		panic(http.ErrAbortHandler)
	}
	if x.body == nil && x.r.ContentLength != 0 {
		// The client may still be sending. net/http reads the rest of the body before it sends the
		// answer, so the client gets time for both.
		_ = http.NewResponseController(x.w).SetReadDeadline(time.Now().Add(g.bodyTimeout))
		x.w.timeout += g.bodyTimeout
	}
	x.w.refuse(p)
}

// recovered answers the client after a panic, and logs the stack.
func (g *Gateway) recovered(x *exchange, cause any) {
	switch cause {
	case nil:
		return
	case http.ErrAbortHandler:
		panic(cause)
	}
	wire.Traced(g.log, x.r).Error("gateway handler panicked", "route", x.routeName(), "method", x.r.Method, "panic", cause, "stack", string(debug.Stack()))
	if x.w.status != 0 {
		panic(http.ErrAbortHandler)
	}
	x.w.refuse(rules.Internal)
}

// routeName returns the name of the route for logs and metrics.
func (x *exchange) routeName() string {
	if x.route == nil {
		return "none"
	}
	return x.route.Path
}
