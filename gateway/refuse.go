package gateway

import (
	"cmp"
	"errors"
	"net/http"
	"time"

	"github.com/onced/onced/internal/rules"
	"github.com/onced/onced/wire"
)

// refuse sends err to the client. It logs unexpected errors, and those of the cluster.
func (g *Gateway) refuse(x *exchange, err error) {
	p := wire.ProblemOf(err)
	x.outcome, x.w.refusal = cmp.Or(x.outcome, outcomeOf(p)), err
	if p.Status >= http.StatusInternalServerError && p != rules.QuotaExceeded && !errors.As(err, new(*rules.Problem)) {
		wire.Traced(g.log, x.r).Warn("gateway request failed", "route", x.routeName(), "method", x.r.Method, "problem", p.Slug, "namespace", x.key.Namespace, "key", x.key.Hash(), "err", err)
	}
	if wire.Refused(p.Status) {
		g.cfg.Audit.Write(x.r, x.tokenName, x.routeName(), x.key.Hash(), p.Status)
	}
	if x.w.status != 0 {
		// Part of the response is already sent. Only closing the connection shows the client that the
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

// withNamespace returns p with the namespace of the key. An operator needs it to settle the key.
func (x *exchange) withNamespace(p *rules.Problem) *rules.Problem {
	return p.WithField("namespace", wire.AppendString(nil, x.key.Namespace))
}
