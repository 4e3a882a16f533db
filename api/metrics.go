package api

import (
	"cmp"
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/onced/onced/fsm"
)

type metrics struct {
	requests  *prometheus.CounterVec   // by route, method and status
	seconds   *prometheus.HistogramVec // by route
	claims    *prometheus.CounterVec   // by surface, which is the API that was used, and outcome
	replaces  *prometheus.CounterVec   // by outcome
	anonymous prometheus.Counter       // requests without a credential that were allowed
}

func newMetrics(to prometheus.Registerer) *metrics {
	in := promauto.With(to)
	return &metrics{
		requests: in.NewCounterVec(prometheus.CounterOpts{
			Name: "onced_http_requests_total", Help: "HTTP requests served, by route, method and status; 499 is a create or claim whose client had disconnected.",
		}, []string{"route", "method", "status"}),
		seconds: in.NewHistogramVec(prometheus.HistogramOpts{
			Name: "onced_http_request_seconds", Help: "Request latency, from receiving the headers to the response, by route. A list's wait for a new resource does not count.",
			Buckets: prometheus.ExponentialBuckets(0.00025, 2, 18),
		}, []string{"route"}),
		claims: in.NewCounterVec(prometheus.CounterOpts{
			Name: "onced_claims_total", Help: "Claims and creates, by API (keys, create or gateway) and outcome. A built-in gateway's claims are not counted.",
		}, []string{"surface", "outcome"}),
		replaces: in.NewCounterVec(prometheus.CounterOpts{
			Name: "onced_replaces_total", Help: "Creates with replaces, except replays, by outcome: replaced, resource-gone or duplicate-resource.",
		}, []string{"outcome"}),
		anonymous: in.NewCounter(prometheus.CounterOpts{
			Name: "onced_anonymous_requests_total", Help: "Unauthenticated requests that were given operator rights.",
		}),
	}
}

func (m *metrics) watchFollowers(to prometheus.Registerer, followers *atomic.Int64) {
	promauto.With(to).NewGaugeFunc(prometheus.GaugeOpts{Name: "onced_waiting_lists", Help: "Lists that are waiting for a new resource."},
		func() float64 { return float64(followers.Load()) })
}

// observe counts a request. Labels have only known values: otherwise clients could create any
// number of time series.
func (m *metrics) observe(route, method string, status int, took time.Duration) {
	switch method {
	case http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete, http.MethodOptions:
	default:
		method = "other"
	}
	m.requests.WithLabelValues(route, method, strconv.Itoa(status)).Inc()
	m.seconds.WithLabelValues(route).Observe(took.Seconds())
}

var outcomeNames = map[fsm.Code]string{
	fsm.Code_GRANTED:         "granted",
	fsm.Code_REPLAY:          "replay",
	fsm.Code_CREATED:         "created",
	fsm.Code_IN_FLIGHT:       "in-progress",
	fsm.Code_KEY_REUSED:      "key-reused",
	fsm.Code_OUTCOME_UNKNOWN: "outcome-unknown",
	fsm.Code_SAME_REQUEST:    "same-request",
}

var surfaceNames = map[fsm.Surface]string{
	fsm.Surface_SURFACE_KEYS:    "keys",
	fsm.Surface_SURFACE_CREATE:  "create",
	fsm.Surface_SURFACE_GATEWAY: "gateway",
}

// claimed counts the outcome of a claim or a create.
func (m *metrics) claimed(surface fsm.Surface, o *fsm.Outcome, err error) {
	outcome := cmp.Or(outcomeNames[o.GetCode()], "other")
	if err != nil { // every error counts as "unavailable", also that of a full store
		outcome = "unavailable"
	}
	m.claims.WithLabelValues(surfaceNames[surface], outcome).Inc()
}

func (s *server) metrics(x *exchange) error {
	promhttp.HandlerFor(s.cfg.Metrics, promhttp.HandlerOpts{}).ServeHTTP(x, x.r)
	return nil
}
