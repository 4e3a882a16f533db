package gateway

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/rules"
)

// After an unknown outcome, the gateway sends the service an outcome check about the request (settle.go).
// A service may choose its database by a header. A check without that header would go to another
// database, which says that nothing was done. So the claim stores the headers that the setting
// settle-repeat names, and the check repeats them:
//
//	POST /charges           Host: one.shop.example   X-Tenant: 7   its response is lost
//	POST /charges/outcome   Host: one.shop.example   X-Tenant: 7   from any gateway, at any time

// headersToRepeat returns the headers to store with the claim of x, as the service gets them.
func (g *Gateway) headersToRepeat(x *exchange) ([]*fsm.Header, error) {
	if len(x.route.repeated) == 0 {
		return nil, nil
	}
	h := g.upstreams.ForwardedHeader(x.r)
	h.Set("Host", x.r.Host)
	stored := make([]*fsm.Header, len(x.route.repeated))
	for i, name := range x.route.repeated {
		stored[i] = &fsm.Header{Name: name, Value: strings.Join(h[name], ", ")}
		if len(stored[i].Value) > fsm.MaxRepeatedValue {
			return nil, rules.BadRequest.With(fmt.Sprintf("the header %s is longer than %d bytes: nothing was claimed", name, fsm.MaxRepeatedValue))
		}
	}
	return stored, nil
}

// addRepeated adds the repeated headers to an outcome check about the attempt. If its claim did not
// store one that the route needs, that is returned as missing. Such a claim is older than the setting,
// or was made before all nodes could store headers. A retry that waits can lend its own (a.retryHeaders).
func (a *attempt) addRepeated(check http.Header) (missing string) {
	stored := a.Record.GetOrigin().GetRepeat()
	isStored := func(name string) bool {
		return slices.ContainsFunc(stored, func(h *fsm.Header) bool { return h.Name == name })
	}
	lent := slices.DeleteFunc(slices.Clone(a.retryHeaders), func(h *fsm.Header) bool { return isStored(h.Name) })
	for _, h := range slices.Concat(stored, lent) {
		if h.Value != "" && check[h.Name] == nil {
			check.Set(h.Name, h.Value)
		}
	}
	for _, name := range a.settings.needed {
		if !isStored(name) {
			return name
		}
	}
	return ""
}
