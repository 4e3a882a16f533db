package gateway

import (
	"slices"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/wire"
)

// A request can lack a protection although the settings are right. For example, a proxy removes
// Authorization, and so all users share their keys. The gateway counts each such request, and logs
// the first one of each route.

// gap is one reason why requests lack a protection. A route has three: noCredential, noPurchase and
// noKey. Each is nil if it cannot occur with the route's settings.
type gap struct {
	warning string
	count   prometheus.Counter // nil if the nodes count these requests
	logged  sync.Once
}

// initGaps sets the gaps of a route. Their counters begin at 0, so that Prometheus sees the first
// request as an increase.
func (m *metrics) initGaps(rt *route) {
	if rt.Key == KeyOff {
		return
	}
	// A namespace such as shared, or [path, query], is shared on purpose.
	if slices.ContainsFunc(rt.namespace, source.namesCaller) {
		rt.noCredential = &gap{count: m.unprotected.WithLabelValues(rt.Path, "no-credential"),
			warning: "a request with a key has no credential, so it shares its keys with all other such callers, and may get their answers. " +
				"If a proxy removes Authorization, have it forward that, or name its header for the user in namespace. If callers are meant to share their keys, set namespace: shared"}
	}
	if len(rt.Same) > 0 { // the fields by which a second purchase under another key is found (same.go)
		rt.noPurchase = &gap{warning: "a request is not compared with others, as a field of same is missing or empty in its body. " +
			"That is right for a guest. Otherwise check the names: " + strings.Join(rt.Same, ", ")}
	}
	if len(rt.Same) > 0 && rt.Key != KeyRequired {
		rt.noKey = &gap{count: m.unprotected.WithLabelValues(rt.Path, "no-key"),
			warning: "a request without a key is not compared with others, so it may be a duplicate: same needs key: required"}
	}
}

func (g *Gateway) noteUnprotected(x *exchange, why *gap) {
	if why == nil {
		return
	}
	if why.count != nil {
		why.count.Inc()
	}
	why.logged.Do(func() { wire.Traced(g.log, x.r).Warn(why.warning, "route", x.routeName()) })
}
