package gateway

import (
	"cmp"
	"net/http"
	"strings"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/gateway/identity"
	"github.com/onced/onced/internal/rules"
	"github.com/onced/onced/wire"
)

// protocol is the form of the gateway's errors for agents: programs that buy on behalf of people.
// Agents speak the Agentic Commerce Protocol (ACP) or the Universal Commerce Protocol (UCP). A
// route chooses one in its setting Errors.
//
// Both define errors for idempotency keys, and they contradict each other:
//
//	                                          ACP   UCP
//	the key was used with another request     422   409
//	the first try still runs                  409   503
//
// A UCP agent that gets 409 takes a new key. If it got 409 while its first try still runs, it would
// buy twice.
type protocol struct {
	// statuses has the status of each error that the protocol defines, by rules.Problem.Slug.
	statuses map[string]int
	body     func(status int, code, detail string) map[string]string
}

var protocols = map[string]*protocol{
	// Agentic Commerce Protocol: rfc.agentic_checkout.md, sections 3.1 and 6.4.
	config.ACP: {
		statuses: map[string]int{
			rules.KeyReused.Slug:         http.StatusUnprocessableEntity,
			rules.InProgress.Slug:        http.StatusConflict,
			rules.OutcomeUnknown.Slug:    http.StatusConflict,
			rules.CredentialChanged.Slug: http.StatusConflict,
		},
		body: func(status int, code, detail string) map[string]string {
			kind := "invalid_request"
			switch {
			case status == http.StatusServiceUnavailable, status == http.StatusTooManyRequests:
				kind = "service_unavailable"
			case status >= http.StatusInternalServerError:
				kind = "processing_error"
			}
			return map[string]string{"type": kind, "code": code, "message": detail}
		},
	},
	// Universal Commerce Protocol: overview, Error Handling, and signatures.md, Replay Protection.
	config.UCP: {
		statuses: map[string]int{
			rules.KeyReused.Slug:         http.StatusConflict,
			rules.InProgress.Slug:        http.StatusServiceUnavailable,
			rules.OutcomeUnknown.Slug:    http.StatusServiceUnavailable,
			rules.CredentialChanged.Slug: http.StatusServiceUnavailable,
			rules.QuotaExceeded.Slug:     http.StatusServiceUnavailable,
		},
		body: func(_ int, code, detail string) map[string]string {
			return map[string]string{"code": code, "content": detail}
		},
	},
}

// agentCodes are the codes that ACP defines, by the slug of the problem. UCP defines none, so its
// agents get the same. For any other problem the code is the slug, with _ for each hyphen.
//
// A request that may have run has the code of one in flight: the agent must not take a new key.
var agentCodes = map[string]string{
	rules.KeyMissing.Slug:        "idempotency_key_required",
	rules.KeyReused.Slug:         "idempotency_conflict",
	rules.InProgress.Slug:        "idempotency_in_flight",
	rules.OutcomeUnknown.Slug:    "idempotency_in_flight",
	rules.CredentialChanged.Slug: "idempotency_in_flight",
}

// operatorRetryAfter is the Retry-After, in seconds, if an operator must act first: settle the key,
// or make room in the store.
const operatorRetryAfter = 60

// statusOf returns the status of an error. In both protocols 503 means that the same request may be
// sent again. To an agent, 409 and 422 always mean one of the errors that its protocol defines. So
// other errors with these statuses get 400.
func (proto *protocol) statusOf(p *rules.Problem) int {
	status, defined := proto.statuses[p.Slug]
	switch {
	case defined:
		return status
	case p.Is(wire.Conflict): // the route needs a feature that some node gets only with its upgrade
		return http.StatusServiceUnavailable
	case p.Status == http.StatusConflict, p.Status == http.StatusUnprocessableEntity:
		return http.StatusBadRequest
	case p.Status > http.StatusInternalServerError && p.Retryable:
		return http.StatusServiceUnavailable
	}
	return p.Status
}

// refuse sends p to the agent, with the status and the body that its protocol expects.
func (proto *protocol) refuse(w http.ResponseWriter, p *rules.Problem) {
	status := proto.statusOf(p)
	after := p.RetryAfter
	if after == 0 && (status == http.StatusServiceUnavailable || p.Is(rules.OutcomeUnknown) || p.Is(rules.CredentialChanged)) {
		after = operatorRetryAfter
		if p.Retryable {
			after = 1
		}
	}
	code := cmp.Or(agentCodes[p.Slug], strings.ReplaceAll(p.Slug, "-", "_"))
	body, _ := rules.EncodeJSON(proto.body(status, code, p.Detail)) // strings can always be encoded
	(&rules.Problem{Status: status, RetryAfter: after}).WriteAs(w, "application/json", body)
}

// echoedHeaders returns the headers of a request that agents expect in every response, also in those
// of the service and in replays.
func (proto *protocol) echoedHeaders(request http.Header) http.Header {
	if proto == nil {
		return nil
	}
	all := http.Header{}
	for _, name := range []string{rules.KeyHeader, "Request-Id"} {
		if lines := request[name]; len(lines) > 0 {
			all[name] = lines
		}
	}
	return all
}

// protocolOf returns the protocol for a request, or nil if its errors have the default form. A
// request without a route, such as the GET by which an agent reads its order, gets the protocol of
// a POST to the same path. Every POST has a route.
func (g *Gateway) protocolOf(r *http.Request, route *identity.Route) *protocol {
	if route == nil {
		route = g.router.Exact(http.MethodPost, r.URL)
	}
	return protocols[route.Errors]
}
