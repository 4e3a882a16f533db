package gateway

import (
	"net/http"
	"slices"
	"strings"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/gateway/identity"
	"github.com/onced/onced/internal/httppool"
)

// The settings of routes are those of package config.
type (
	Route    = config.Route
	Settings = config.Settings
)

// route is a route with what this process keeps about it.
type route struct {
	*identity.Route
	ledger ledgerWatch
	// repeated are the request headers that an outcome check repeats, and needed are those of them
	// without which it is not sent (settle.go).
	repeated, needed            []string
	refusedForms, refusedOthers refusals
	gaps                        // unprotected.go
}

func newRoutes(router *identity.Router) (all []*route) {
	for _, r := range router.Routes {
		one := &route{Route: r}
		if r.Settles() {
			one.repeated, one.needed = r.RepeatedHeaders(), r.NeededHeaders()
		}
		all = append(all, one)
	}
	return all
}

func (g *Gateway) routeOf(r *identity.Route) *route {
	if r == nil {
		return nil
	}
	return g.routes[r.Index]
}

// LedgerWarning returns the warning for a route that records a 500 although its outcome check finds that
// nothing was done, or "". s are the settings in force.
func LedgerWarning(s Settings, declaresLedger bool) string {
	if s.Settles() && s.Key != config.KeyOff && !declaresLedger && !slices.Contains(s.Unknown, http.StatusInternalServerError) {
		return undeclaredLedger
	}
	return ""
}

// settlePaths are the paths of outcome checks, tidied and in lower case. Clients get 404 there: with
// a key they would get Onced-Operation and Onced-Fence, and the service would take them for a gateway.
// A page may share the path, unless its value is true, as it is with a preset.
type settlePaths map[string]bool

func newSettlePaths(routes []*route) settlePaths {
	all := settlePaths{}
	for _, r := range routes {
		if r.Settles() {
			all[config.PlainPath(r.Settle)] = all[config.PlainPath(r.Settle)] || r.HasPreset()
		}
	}
	for _, r := range routes { // a path that serves requests too must stay open: see config.OpenSettlePaths
		if r.Key != config.KeyOff && r.Path[0] == '/' {
			delete(all, config.PlainPath(r.Path))
		}
	}
	return all
}

func (all settlePaths) has(x *exchange) bool {
	return len(all) > 0 && slices.ContainsFunc(config.TidyPaths(x.r.URL), func(path string) bool {
		strict, found := all[strings.ToLower(path)]
		return strict || found && (x.route != nil || !httppool.IsSafe(x.r.Method))
	})
}
