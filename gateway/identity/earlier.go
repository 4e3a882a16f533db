package identity

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/protocol"
)

// A change of the configuration can move a request to another namespace, where its retry would look
// new. Two changes are common on a live service, so a claim also looks where the key was before them:
//
//	change                       before                   after
//	caller-url is added          authorization:5f2c…      caller:91b3…
//	/charges gets a preset, and  that of the default      that of the route /charges
//	a client sends /charges/     route
//
// A gateway cannot know its earlier configuration, and does not need to: if the earlier namespace has
// no record, the claim goes to the current one. Other changes are caught by subjects (subject.go).

// earlier is the scope that a request would have had before such a change. It is zero if there is none.
type earlier struct {
	scope
	reason Reason
	shared bool // other callers may have had this namespace too, as when all send the token of one app
}

// earlierScope returns the first of the two scopes that gives the request another namespace.
func (all *Router) earlierScope(id Identity) earlier {
	rt, exact := id.Route, id.Exact
	beforeCaller, alone := rt.sourcesBeforeCaller(id.Sent.Header)
	try := func(sources config.Sources, reason Reason) earlier {
		s, err := readEarlierScope(sources, id.Request)
		if err != nil || sources.ByToken() || protocol.ServiceNamespace(all.service, s.namespace()) == id.Namespace {
			return earlier{} // the request would have been refused, or had the same namespace
		}
		oneCaller := slices.Equal(sources, rt.Scope) || alone && slices.Equal(sources, beforeCaller)
		return earlier{scope: s, reason: reason, shared: !oneCaller}
	}
	isNearMiss := exact != rt || id.Meant != id.Sent
	if isNearMiss && exact != nil && exact.Key != config.KeyOff {
		knowsCaller := !exact.Scope.Has(config.CallerNamespace) || id.CallerID != "" && exact.CallerURL == rt.CallerURL
		if e := try(exact.Scope, BeforePreset); knowsCaller && e.reason != "" {
			return e
		}
	}
	if beforeCaller == nil {
		return earlier{}
	}
	return try(beforeCaller, BeforeCallerURL)
}

// readEarlierScope is readScope, but lets a guest without cookies lack Authorization. Up to release 0.19.0, the
// keys of such guests were stored under the scope authorization too.
func readEarlierScope(sources config.Sources, r Request) (scope, error) {
	lenient := slices.Clone(sources)
	if i := lenient.Index(config.AuthorizationNamespace); i >= 0 && r.Sent.Header["Cookie"] == nil {
		lenient[i].Optional = true
	}
	s, err := readScope(lenient, r.Sent, r.CallerID)
	return scope{sources, s.values}, err
}

// formerPlace returns the one other namespace in which the cluster looks, or the zero Place.
func (all *Router) formerPlace(id Identity, own scope, before earlier) Place {
	mayBeStrangers := before.shared && !id.Key.isLong()
	// A cancellation leaves out a namespace without any credential: anybody may have used a short key there.
	skip := id.Cancels && mayBeStrangers && !before.namesCaller()
	if before.reason != "" && !skip {
		// A cancellation has no fingerprint, so it cannot tell its record from that of a route which still
		// has the earlier namespace.
		ambiguous := id.Cancels && slices.ContainsFunc(all.Routes, func(rt *Route) bool {
			return rt != id.Route && rt.Key != config.KeyOff && slices.Equal(rt.Scope, before.sources)
		})
		return Place{
			Reason:    before.reason,
			Namespace: protocol.ServiceNamespace(all.service, before.namespace()),
			Replayed:  !before.shared && !ambiguous,
			// Another request there may be that of another route. But it may also be this purchase with a changed body.
			Reused: id.Route.IsPayment() && !mayBeStrangers,
		}
	}
	// Release 0.1.0 knew only one source, and took "bearer  t" and "Bearer t" for two callers.
	if i := own.onlyValue(); i >= 0 && normalized(own.sources[i], own.values[i]) != own.values[i] {
		return Place{Reason: Release010, Namespace: protocol.ServiceNamespace(all.service, hashed(own.sources[i], own.values[i])), Replayed: true, Reused: true}
	}
	return Place{}
}

// sourcesBeforeCaller returns the route's sources with the request's credential in place of the caller,
// or nil if the route has no caller or the credential is a cookie, whose name we do not know. alone
// reports that the request has no other credential, so that this one stands for a single caller.
func (rt *Route) sourcesBeforeCaller(h http.Header) (list config.Sources, alone bool) {
	at := rt.Scope.Index(config.CallerNamespace)
	if at < 0 {
		return nil, false
	}
	sent := slices.DeleteFunc(slices.Clone(rt.CredentialHeaders()), func(name string) bool { return h.Get(name) == "" })
	var credential config.Source
	switch {
	case h.Get("Authorization") != "":
		credential = config.Source{Kind: "authorization"}
		alone = len(sent) == 1 && strings.EqualFold(sent[0], "Authorization") && !rt.mayNameUser(h)
	case len(sent) == 1 && !strings.EqualFold(sent[0], "Cookie"):
		credential, alone = config.Source{Kind: "header", Name: sent[0]}, true
	default:
		return nil, false
	}
	list = slices.Clone(rt.Scope)
	list[at] = credential
	slices.SortFunc(list, func(a, b config.Source) int { return cmp.Compare(a.String(), b.String()) })
	return slices.CompactFunc(list, func(a, b config.Source) bool { return a.String() == b.String() }), alone
}

// mayNameUser reports whether a header such as X-User or X-Account may tell caller-url who the caller
// is. A path of the service gets all headers, also those that caller-headers does not list.
func (rt *Route) mayNameUser(h http.Header) bool {
	for name := range h {
		inNamespace := slices.ContainsFunc(rt.Scope, func(s config.Source) bool { return strings.EqualFold(s.Name, name) })
		if inNamespace || name == "User-Agent" || name == protocol.KeyHeader || strings.EqualFold(name, rt.KeyHeader) || strings.HasPrefix(name, "Sec-") {
			continue
		}
		for word := range strings.SplitSeq(name, "-") {
			switch word {
			case "User", "Userid", "Email", "Customer", "Merchant", "Account", "Org", "Organization", "Tenant", "Session", "Behalf", "Auth", "Token", "Key", "Apikey":
				return true
			}
		}
	}
	return false
}
