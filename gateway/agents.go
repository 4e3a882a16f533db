package gateway

import (
	"cmp"
	"net/http"
	"strings"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/protocol"
)

// agentProtocol is the form of the gateway's errors for agents: programs that buy on behalf of people. It is
// the setting errors of a route: the Agentic Commerce Protocol (ACP), the Universal Commerce Protocol (UCP),
// or "" for problems (RFC 9457).
type agentProtocol string

// agentErrors has the errors that the protocols define, by the slug of the problem: ACP in rfc.agentic_checkout.md,
// sections 3.1 and 6.4, and UCP in its overview, Error Handling, and signatures.md, Replay Protection.
//
// They contradict each other. A UCP agent that gets 409 takes a new key, so it would buy twice if it got
// ACP's 409 while its first try still runs. A request that may have run has the code of one in flight, for
// the same reason. UCP defines no codes, so its agents get those of ACP.
//
// ACP's rfc.delegate_authentication.md has 409 for a reused key. It gets 422 too, as ACP agents retry after a 409.
var agentErrors = map[string]struct {
	acp, ucp int
	code     string
}{
	protocol.KeyMissing.Slug:        {400, 400, "idempotency_key_required"},
	protocol.KeyReused.Slug:         {422, 409, "idempotency_conflict"},
	protocol.InProgress.Slug:        {409, 503, "idempotency_in_flight"},
	protocol.OutcomeUnknown.Slug:    {409, 503, "idempotency_in_flight"},
	protocol.CredentialChanged.Slug: {409, 503, "idempotency_in_flight"},
}

// operatorRetryAfter is the Retry-After, in seconds, if an operator must act first: settle the key,
// or free space in the store.
const operatorRetryAfter = 60

// statusOf returns the status of an error. In both protocols 503 means that the same request may be
// sent again. To an agent, 409 and 422 always mean one of the errors that its protocol defines. So
// other errors with these statuses get 400.
func (proto agentProtocol) statusOf(p *protocol.Problem) int {
	switch known, defined := agentErrors[p.Slug]; {
	case defined && proto == config.ACP:
		return known.acp
	case defined:
		return known.ucp
	case p.Is(protocol.QuotaExceeded) && proto == config.UCP, p.Is(protocol.Conflict): // Conflict: some node needs its upgrade first
		return http.StatusServiceUnavailable
	case p.Status == http.StatusConflict, p.Status == http.StatusUnprocessableEntity:
		return http.StatusBadRequest
	case p.Status > http.StatusInternalServerError && p.Retryable:
		return http.StatusServiceUnavailable
	}
	return p.Status
}

// refuse sends p to the agent, with the status and the body that its protocol expects.
func (proto agentProtocol) refuse(w http.ResponseWriter, p *protocol.Problem) {
	status := proto.statusOf(p)
	after := p.RetryAfter
	if after == 0 && (status == http.StatusServiceUnavailable || p.Is(protocol.OutcomeUnknown) || p.Is(protocol.CredentialChanged)) {
		after = operatorRetryAfter
		if p.Retryable {
			after = 1
		}
	}
	code := cmp.Or(agentErrors[p.Slug].code, strings.ReplaceAll(p.Slug, "-", "_"))
	fields := map[string]string{"type": "invalid_request", "code": code, "message": p.Detail}
	switch {
	case proto == config.UCP:
		fields = map[string]string{"code": code, "content": p.Detail}
	case status == http.StatusServiceUnavailable, status == http.StatusTooManyRequests:
		fields["type"] = "service_unavailable"
	case status >= http.StatusInternalServerError:
		fields["type"] = "processing_error"
	}
	body, _ := protocol.EncodeJSON(fields) // strings can always be encoded
	(&protocol.Problem{Status: status, RetryAfter: after}).WriteAs(w, "application/json", body)
}
