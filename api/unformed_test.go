package api

import (
	"errors"
	"strings"
	"testing"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/cluster"
)

func TestOnlyTheAPISaysWhyANodeHasNoCluster(t *testing.T) {
	const reason = "waiting to be added to the cluster of 10.0.0.1:7001"
	s := newService(t)
	s.node.err = &cluster.NotFormedError{Reason: errors.New(reason)}
	for _, a := range []*response{s.send("POST", "/create", `{"idempotencyKey":"k","data":1}`), s.send("GET", "/resources", "")} {
		if detail := a.wantsProblem(503, "unavailable")["detail"].(string); !strings.Contains(detail, reason) || strings.Contains(detail, "quorum") {
			t.Errorf("the detail is %q", detail)
		}
	}
	if p := respond.ProblemOf(s.node.err); p.Status != 503 || strings.Contains(p.Detail, "10.0.0.1") {
		t.Errorf("a gateway's client gets %d %q", p.Status, p.Detail)
	}
}
