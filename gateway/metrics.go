package gateway

import (
	"cmp"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/onced/onced/internal/httpserver"
	"github.com/onced/onced/internal/protocol"
)

// outcome is the value of the label "outcome" in the metrics: what the client got. "" means not yet known.
type outcome string

const (
	firstRun outcome = "first"    // the response of the service, which was recorded
	replayed outcome = "replayed" // a recorded response
	notKept  outcome = "not-kept" // a response whose body was not recorded; its retries get an error
	released outcome = "released" // a response after which the key is free again
	passed   outcome = "passed"   // the response to a request that was passed through
	failed   outcome = "failed"   // another error with a status of 500 or more

	credentialChanged outcome = "credential-changed" // a retry with a renewed token was refused
)

var outcomes = map[string]outcome{
	protocol.InProgress.Slug:        "in-progress",
	protocol.CredentialChanged.Slug: credentialChanged,
	protocol.KeyReused.Slug:         "reused",
	protocol.OutcomeUnknown.Slug:    "unknown",
	protocol.ResponseNotKept.Slug:   notKept,
	protocol.Overloaded.Slug:        "overloaded",
	protocol.QuotaExceeded.Slug:     "overloaded",
	protocol.Unavailable.Slug:       "unavailable",
}

func outcomeOf(p *protocol.Problem) outcome {
	if known, ok := outcomes[p.Slug]; ok {
		return known
	}
	if p.Status >= http.StatusInternalServerError {
		return failed
	}
	return "refused"
}

type metrics struct {
	requests, checks, callers, unprotected *prometheus.CounterVec
	upstream, added                        *prometheus.HistogramVec
	problems                               *prometheus.GaugeVec
}

func newMetrics(to prometheus.Registerer) *metrics {
	auto := promauto.With(to)
	counter := func(name, help, label string) *prometheus.CounterVec {
		return auto.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, []string{"route", label})
	}
	latency := func(name, help string) *prometheus.HistogramVec {
		return auto.NewHistogramVec(prometheus.HistogramOpts{Name: name, Help: help, Buckets: prometheus.ExponentialBuckets(0.00025, 2, 20)}, []string{"route"})
	}
	return &metrics{
		requests:    counter("onced_gateway_requests_total", "Client requests, by outcome, such as first (an original request), replayed, passed (forwarded unprotected) or unknown.", "outcome"),
		checks:      counter("onced_gateway_questions_total", "Outcome checks, by result: done, none, pending, unanswered, or ignored if the response was invalid.", "answer"),
		callers:     counter("onced_gateway_caller_questions_total", "Identity requests to caller-url, by result: named (identified), refused or failed.", "answer"),
		unprotected: counter("onced_gateway_unprotected_total", "Requests that lack a protection, by reason: other-host, no-key, duplicate, near-miss, changed-event, no-ledger or default-route. The first time that a reason occurs on a route, the gateway logs what it means and what to do.", "reason"),
		upstream:    latency("onced_gateway_upstream_seconds", "Upstream latency of requests with an idempotency key, by route."),
		added:       latency("onced_gateway_added_seconds", "Latency that the gateway adds to an original request, excluding the upstream, by route."),
		problems: auto.NewGaugeVec(prometheus.GaugeOpts{
			Name: "onced_gateway_problems", Help: "Current problems, by route and kind. onced status and the gateway's log describe them.",
		}, []string{"route", "kind"}),
	}
}

// observe counts an exchange that took this long. No label may contain anything that a client can
// choose: each new value costs memory.
func (m *metrics) observe(x *exchange, took time.Duration) {
	x.outcome = cmp.Or(x.outcome, failed)
	m.requests.WithLabelValues(x.routeName(), string(x.outcome)).Inc()
	if x.upstreamTook > 0 {
		m.upstream.WithLabelValues(x.routeName()).Observe(x.upstreamTook.Seconds())
		if x.outcome == firstRun {
			m.added.WithLabelValues(x.routeName()).Observe((took - x.upstreamTook).Seconds())
		}
	}
}

// logAccess writes one line of the access log. Replays and refusals never reach the service, so
// only this log shows them. It identifies the request by its operation: the id that the service got
// as Onced-Operation, and that `onced key find` takes.
func (g *Gateway) logAccess(x *exchange, took time.Duration) {
	var more []any
	if x.upstreamTook > 0 {
		more = append(more, "upstream_ms", httpserver.Milliseconds(x.upstreamTook))
	}
	if x.key.Namespace != "" && x.key.Key != "" {
		more = append(more, "operation", x.key.Operation())
	}
	if x.reuseReason != "" {
		more = append(more, "reason", x.reuseReason)
	}
	httpserver.Access{Port: "gateway", Route: x.routeName(), Outcome: string(x.outcome), Status: x.w.status, Took: took}.Log(g.log, x.r, more...)
}
