package gateway

import (
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/gateway/caller"
	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/wire"
)

// identify sets the identity of x, whose key is known. It first asks what package identity cannot know:
// the service who the caller is, or the cluster which namespace a token has.
func (g *Gateway) identify(x *exchange) (err error) {
	r := x.id.Request
	switch {
	case x.route.Scope.ByToken():
		r.TokenNamespace, err = g.tokenNamespace(x)
	case x.route.Scope.Has(config.CallerNamespace):
		r.CallerID, err = g.callerOf(x)
	}
	if err != nil {
		return err
	}
	r.Level, r.Now = g.cluster.Meta().GetFeatureLevel(), time.Now()
	x.id, err = g.router.Identify(r)
	if errors.Is(err, wire.Unauthenticated) {
		x.w.Header().Set("WWW-Authenticate", "Bearer")
	}
	x.key.Namespace = x.id.Namespace
	return err
}

func (g *Gateway) callerOf(x *exchange) (string, error) {
	if err := x.id.CheckScope(); err != nil {
		return "", err
	}
	x.caller = caller.Request{HTTP: x.r, Route: x.route.Route, Form: x.w.form}
	id, refusal := g.callers.Identify(&x.caller)
	x.w.cookies, x.w.login = x.caller.SetCookies, x.caller.Login
	if refusal == nil {
		return id, nil
	}
	if refusal.Unsent {
		wire.MarkUnsent(x.w.ResponseWriter)
	}
	if len(refusal.Challenges) > 0 {
		x.w.Header()["Www-Authenticate"] = slices.Clone(refusal.Challenges)
	}
	return "", refusal
}

// redirectsToLogin reports whether res, the response to x, leads to the login page.
func (g *Gateway) redirectsToLogin(x *exchange, res *http.Response) bool {
	toLogin := g.callers.RedirectsToLogin(&x.caller, res)
	x.w.cookies = x.caller.SetCookies
	return toLogin
}

func (g *Gateway) tokenNamespace(x *exchange) (string, error) {
	err := error(wire.Unauthenticated)
	var token *fsm.Token
	if sent := x.r.Header.Values(wire.TokenHeader); len(sent) == 1 && sent[0] != "" {
		token, err = wire.Authenticate(x.r.Context(), g.cluster, sent[0])
	}
	x.tokenName = token.GetName() // for the audit log
	switch {
	case errors.Is(err, wire.Unauthenticated):
		x.w.Header().Set("WWW-Authenticate", wire.TokenHeader)
		return "", wire.Unauthenticated.With("send a valid token in the header " + wire.TokenHeader + ", once")
	case err != nil:
		return "", err
	case token.Role != fsm.Role_CLIENT && token.Role != fsm.Role_OPERATOR:
		return "", wire.Forbidden.With("the role of the token does not allow this")
	}
	return token.Namespace, nil
}
