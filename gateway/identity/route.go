package identity

import (
	"net/http"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/protocol"
)

// Frameworks send many spellings of a path to one handler. A route for /charges matches none of these:
//
//	/charges/   //charges   /Charges   /%63harges   /charges;jsessionid=1   /charges.json   /charges.pdf
//
// The suffix may be that of any common format, such as .xml, .html, .csv or .png. Such a near miss would get
// the default route, where a second tab charges again. So a route with a preset takes its near misses, and
// also a PUT with a key if it lists no methods. The service gets the path as it was sent. Fingerprint,
// namespace and purchase use the route's spelling. A route without a preset keeps matching only what it says,
// and its near misses are counted and logged.

// Route is a route of the configuration, in the form that requests need.
type Route struct {
	config.Route                  // with all that it inherits
	Index          int            // in Router.Routes
	Scope          config.Sources // the parts of a request that its namespace is made from
	DeclaresLedger bool           // as the route was written: an inherited settle declares nothing

	comparison     comparison
	methods        []string
	exact, anyCase *regexp.Regexp // its path, as written and for any letter case. nil for the default route
	literals       []string       // the text around the variables: "/orders/" and "/pay" for /orders/{id}/pay
	outline        string         // the same for a route and those written for its variants, such as /orders/{id}/pay/
}

// IsLiteral reports whether the route is for one path, without variables.
func (rt *Route) IsLiteral() bool { return len(rt.literals) == 1 }

// Router has the routes of a service. It does not change after NewRouter.
type Router struct {
	Routes         []*Route // the last one, "default", is for a POST or PATCH that matches no other
	service        string
	serviceSubject []byte
}

// NewRouter returns the router of a service. The routes must be valid. defaults has what they leave out.
func NewRouter(service string, routes []config.Route, defaults config.Settings) *Router {
	all := &Router{service: service, serviceSubject: subjectID(protocol.NewDigest().Add([]byte(service)))}
	for i, written := range slices.Concat(routes, []config.Route{{Path: "default"}}) {
		r := written.Effective(defaults)
		rt := &Route{Route: r, Index: i, Scope: r.Sources(), DeclaresLedger: written.DeclaresLedger(), comparison: comparisonOf(r.Settings), methods: r.AllMethods()}
		if pattern, err := r.Pattern(); err == nil {
			rt.exact, rt.anyCase = regexp.MustCompile(pattern), regexp.MustCompile("(?i)"+pattern)
			rt.literals, rt.outline = config.Braces.Split(r.Path, -1), config.PlainPath(config.Braces.ReplaceAllString(r.Path, "*"))
		}
		all.Routes = append(all.Routes, rt)
	}
	return all
}

// Exact returns the first route that a request matches letter by letter, or nil.
//
// Methods are case-sensitive (RFC 9110, section 9.1), but some services take "patch" for PATCH. Passed
// through, every retry would run. So it gets the route of PATCH, and the gateway refuses it if it has a key.
func (all *Router) Exact(method string, target *url.URL) *Route {
	method, sent := strings.ToUpper(method), target.EscapedPath()
	for _, rt := range all.Routes {
		if slices.Contains(rt.methods, method) && (rt.exact == nil || rt.exact.MatchString(sent)) {
			return rt
		}
	}
	return nil
}

// Match says which route a request gets. Meant and Exact differ from Sent and Route only for a near miss.
type Match struct {
	Route  *Route        // nil if the request is passed through
	Sent   *http.Request // as the client sent it
	Meant  *http.Request // with the route's spelling of its path
	Exact  *Route        // the route that Sent matches letter by letter, or nil
	Missed *Route        // a route that does not take the request, although it is a near miss, or nil
}

// Match returns the first route that r matches, as it was sent or as a near miss. A pattern such as
// /api/{rest:.*} is like the default route: what it gets may be a near miss of a route above it, or of a
// route for one path below it.
func (all *Router) Match(r *http.Request) Match {
	exact, method := all.Exact(r.Method, r.URL), strings.ToUpper(r.Method)
	m := Match{Route: exact, Sent: r, Meant: r, Exact: exact}
	if !slices.Contains(config.RoutableMethods, method) || exact != nil && exact.IsLiteral() {
		return m
	}
	tidied := config.TidyPaths(r.URL)
	sent, byPattern := r.URL.EscapedPath(), exact != nil && exact.anyCase != nil
	below := false // whether the loop has passed the route exact
	for _, rt := range all.Routes[:len(all.Routes)-1] {
		spelled, ok := "", false
		if rt.Key != config.KeyOff && rt.takesMethod(method, r.Header) && (!below || rt.IsLiteral()) {
			spelled, ok = rt.spell(tidied)
		}
		switch {
		case rt == exact && !(ok && rt.HasPreset()):
			below = true
		case !ok, below && spelled == sent: // as sent, the first route counts
		case byPattern && strings.HasSuffix(spelled, "/") && !strings.HasSuffix(rt.Path, "/") && !exact.anyCase.MatchString(spelled):
			// /orders/7 has the route /orders/{id}, and is no near miss of /orders/{id}/{action:.*}.
		case rt.HasPreset():
			return Match{Route: rt, Sent: r, Meant: withPath(r, spelled), Exact: exact}
		case byPattern && (spelled == sent || exact.outline == rt.outline):
			// The pattern was written for this method, or for this variant.
		case m.Missed == nil:
			m.Missed = rt
		}
	}
	// A suffix that is no common format is only counted. Rails takes /charges.refund for /charges, and others do not.
	if suffix := path.Ext(sent); suffix != "" && !byPattern && m.Missed == nil {
		if rt := all.Exact(method, withPath(r, strings.TrimSuffix(sent, suffix)).URL); rt != nil && rt.HasPreset() && rt != exact {
			m.Missed = rt
		}
	}
	return m
}

// takesMethod reports whether the route has a method, or is its near miss: Rails and others give
// PUT and PATCH to one handler.
func (rt *Route) takesMethod(method string, h http.Header) bool {
	if method == http.MethodPut && len(rt.Methods) == 0 {
		return h.Get(protocol.KeyHeaderOf(h, rt.KeyHeader)) != "" || rt.KeyField != "" && rt.HasPreset() // the body is not read yet
	}
	return slices.Contains(rt.methods, method)
}

// spell returns the route's spelling of the first path that matches, with or without a last slash. Variables
// keep their letter case, as they may be ids: /ORDERS/aB/PAY becomes /orders/aB/pay.
func (rt *Route) spell(paths []string) (string, bool) {
	for _, p := range paths {
		found := rt.anyCase.FindStringSubmatch(p)
		if found == nil {
			found = rt.anyCase.FindStringSubmatch(p + "/")
		}
		if found == nil {
			continue
		}
		var spelled strings.Builder
		spelled.WriteString(rt.literals[0])
		for i, value := range found[1:] {
			spelled.WriteString(value + rt.literals[i+1])
		}
		return spelled.String(), true
	}
	return "", false
}

// withPath returns r, or a copy of r if its path is not this one.
func withPath(r *http.Request, escaped string) *http.Request {
	if escaped == r.URL.EscapedPath() {
		return r
	}
	other, target := *r, *r.URL
	target.RawPath = escaped
	target.Path, _ = url.PathUnescape(escaped) // it consists of valid parts
	other.URL = &target
	return &other
}
