package api

import (
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/httpserver"
	"github.com/onced/onced/internal/limits"
	"github.com/onced/onced/internal/protocol"
)

// logAccess writes the line of x to the access log. The line identifies the request by the hash of its key,
// which `onced key find` takes. It has no error's detail, which may quote the request.
func (s *server) logAccess(x *exchange, took time.Duration) {
	if x.isProbe() {
		return
	}
	var more []any
	if x.key != "" && x.namespace != "" {
		more = append(more, "key", fsm.Key{Namespace: x.namespace, Key: x.key}.Hash())
	}
	if reason := x.decided.ReuseReason(); reason != "" {
		more = append(more, "reason", reason)
	}
	if x.waited > 0 {
		more = append(more, "waited", x.waited.Round(time.Millisecond))
	}
	more = append(more, x.details...)
	httpserver.Access{Port: "api", Route: x.route, Outcome: x.outcome(), Status: x.status, Took: took}.Log(s.cfg.Log, x.r, more...)
}

// isProbe reports whether x is one of the checks that load balancers, Prometheus and gateways repeat all day.
func (x *exchange) isProbe() bool {
	switch x.route {
	case "/livez", "/readyz", "/metrics":
		return true
	case "/v1/commands":
		return x.r.Method == http.MethodGet
	}
	return false
}

// outcome returns what the client got: "first" or "replayed" for a create or a claim, "ok" for any other
// success, or the type of the error.
func (x *exchange) outcome() string {
	switch {
	case x.problem != nil:
		return x.problem.Slug
	case x.status == statusHungUp:
		return "disconnected"
	case x.decided.GetCode() == fsm.Code_CREATED && x.status == http.StatusConflict: // these errors are recorded like a success
		return refusalOf(x.decided).Slug
	}
	switch x.decided.GetCode() {
	case fsm.Code_CREATED, fsm.Code_GRANTED:
		return "first"
	case fsm.Code_REPLAY:
		return "replayed"
	case fsm.Code_SAME_REQUEST:
		return protocol.SameRequest.Slug
	}
	if x.decided != nil { // a gateway gets a refusal as the outcome of its command, with the status 200
		if p, ok := errors.AsType[*protocol.Problem](respond.ProblemOfOutcome(x.decided)); ok {
			return p.Slug
		}
	}
	return "ok"
}

// isOperatorAction reports whether a call that was allowed belongs in the audit log.
func (x *exchange) isOperatorAction() bool {
	exportsAll := x.route == "/resources" && x.query.Get("all_namespaces") == "true"
	// Without TLS, every application is an operator without a name. Its deletes are ordinary traffic.
	deletes := x.r.Method == http.MethodDelete && x.caller.GetRole() == Operator && x.caller.GetName() != ""
	return x.access == Operator || x.query.Has("namespace") || exportsAll || deletes
}

// audited returns what the call is about, for the audit log: the hash of a key, or a node, token or
// resource.
func (x *exchange) audited() string {
	switch {
	case x.key != "":
		return fsm.Key{Namespace: x.namespace, Key: x.key}.Hash()
	case strings.HasPrefix(x.target, credentialPrefix) || len(x.target) > limits.MaxName:
		return "" // probably a token that was pasted in the wrong place
	}
	return x.target
}
