package api

import (
	"strings"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
)

func TestAnOperatorRequestsAnOutcomeCheck(t *testing.T) {
	s := newService(t)
	s.node.apply(&fsm.Command{Kind: fsm.Kind_FEATURE_LEVEL, Level: fsm.PaymentLevel})
	s.post("ask", "").wantsProblem(404, "key-unknown")
	claim := gatewayClaim()
	claim.Namespace, claim.Origin = protocol.DefaultNamespace, &fsm.Origin{Route: "/pay"}
	s.command(claim).outcome(fsm.Code_GRANTED)
	s.post("ask", `{"ledger_covered":true}`).wantsProblem(409, "in-progress")
	s.node.apply(&fsm.Command{Kind: fsm.Kind_FAIL, Namespace: protocol.DefaultNamespace, Key: "k", Fence: 1})
	for _, headers := range []string{`[]`, `{"Host":["a"]}`, `{"a b":""}`, `{"cookie":"s=1"}`, `{"Onced-Fence":"9"}`, `{"Host":"https://a/"}`, `{"X":"a\nb"}`, `{"X":"a","x":"a"}`} {
		s.post("ask", `{"ledger_covered":true,"headers":`+headers+`}`).wantsProblem(400, "bad-request")
	}
	s.post("ask", "").wantsProblem(409, "conflict")
	s.post("ask", `{"ledger_covered":true,"fence":2}`).wantsProblem(409, "stale-fence")
	s.post("ask", `{"ledger_covered":true,"headers":{"host":"typo.example"}}`).wants(200)
	s.post("ask", `{"headers":{"Host":"shop.example"}}`).wantsProblem(409, "conflict")
	got := s.post("ask", `{"headers":{"Host":"shop.example"},"replace":true}`).wants(200).body
	if !strings.Contains(got, `"outcome_check":true,"check_headers":{"Host":"shop.example","X-Forwarded-Host":"shop.example"}`) {
		t.Errorf("the record is %s", got)
	}
	// A gateway's token cannot do the same.
	s.command(&fsm.Command{Kind: fsm.Kind_NOTE, Namespace: protocol.DefaultNamespace, Key: "k", Fence: 1, Origin: &fsm.Origin{Settles: true}}).wantsProblem(400, "bad-request")
}
