package gateway

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/rules"
)

// A service may choose its database by a header of the request. A question without that header
// would go to another database, which says that nothing was done. So the claim stores the headers
// of settle-repeat, and the question repeats them:
//
//	POST /charges           Host: one.shop.example   X-Tenant: 7   its answer is lost
//	POST /charges/outcome   Host: one.shop.example   X-Tenant: 7   from any gateway, at any time

// RepeatedHeaders returns the canonical names of the headers that a question repeats: those of
// SettleRepeat, and Host if the namespace has it. With Host comes X-Forwarded-Host, which many
// frameworks read instead.
func (s Settings) RepeatedHeaders() []string {
	var names []string
	for _, name := range s.SettleRepeat {
		names = append(names, http.CanonicalHeaderKey(name))
	}
	callers, _ := parseNamespace(s.Namespace) // Mistakes reports the error
	if callers.index("host") >= 0 || slices.Contains(names, "Host") {
		names = append(names, "Host", "X-Forwarded-Host")
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// toRepeat returns the headers to store with the claim of x, as the service gets them.
func (g *Gateway) toRepeat(x *exchange) ([]*fsm.Header, error) {
	if len(x.route.repeated) == 0 {
		return nil, nil
	}
	h := g.forwardedHeader(x.r)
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

// repeat adds the stored headers to those of a question. It returns the name of a header that
// the route repeats and that is not among them, or "". That happens to a claim that was made before the
// setting, or before all nodes could store it.
func (rt *route) repeat(question http.Header, stored []*fsm.Header) (missing string) {
	for _, name := range rt.repeated {
		if !slices.ContainsFunc(stored, func(h *fsm.Header) bool { return h.Name == name }) {
			return name
		}
	}
	for _, h := range stored {
		if h.Value != "" && question[h.Name] == nil {
			question.Set(h.Name, h.Value)
		}
	}
	return ""
}
