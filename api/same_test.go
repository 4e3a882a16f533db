package api

import (
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
)

func TestAClaimOfTheSamePurchase(t *testing.T) {
	s := newService(t)
	claim := func(key, fields string, headers ...string) *response {
		t.Helper()
		return s.send("POST", "/v1/keys/"+key+"/claim", `{"same":"purchase 7",`+fields+`}`, headers...)
	}
	first := fsm.Key{Namespace: protocol.DefaultNamespace, Key: "a"}.Operation()
	if grant := claim("a", `"same_then":"refuse"`).wants(201).json(); grant["same_as"] != nil {
		t.Errorf("the first is a duplicate: %v", grant)
	}
	if grant := claim("b", `"same_then":"warn","ttl":"1m"`).wants(201).json(); grant["same_as"].(map[string]any)["operation"] != first {
		t.Errorf("a duplicate is granted as %v", grant)
	}
	s.send("POST", "/v1/keys/b/release", `{"fence":2}`).wants(204)

	refused := claim("c", `"same_then":"refuse"`).wants(200).wantsHeader("Idempotent-Replayed", "")
	again := claim("c", `"same_then":"refuse","same_within":"1m"`).wants(200).wantsHeader("Idempotent-Replayed", "true")
	if refused.body != again.body || !strings.Contains(refused.body, `"status":409`) || !strings.Contains(refused.body, first) {
		t.Errorf("it is refused with %s, and again with %s", refused.body, again.body)
	}
	if got := s.send("GET", "/v1/keys/c", "").wants(200).json(); got["state"] != "completed" || got["same_as"].(map[string]any)["key"] != "a" {
		t.Errorf("the record of the refusal is %v", got)
	}
	claim("c", `"same_then":"refuse","allow_same":"7"`).wants(200)
	claim("c", `"same_then":"refuse","allow_same":"`+first+`"`).wants(201)
	if got := s.send("GET", "/v1/keys/a", "").wants(200).json()["same_later"].([]any); len(got) != 1 || got[0].(map[string]any)["key"] != "c" {
		t.Errorf("after a came %v", got)
	}
	for _, query := range []string{"prefix=a", "all_namespaces=true&key=a"} {
		got := s.send("GET", "/v1/keys?"+query, "").wants(200).json()["keys"].([]any)[0].(map[string]any)["same_later"]
		if later, _ := got.([]any); len(later) != 1 || later[0].(map[string]any)["key"] != "c" {
			t.Errorf("by %s, after a came %v", query, got)
		}
	}

	for _, fields := range []string{`"same":7`, `"same_then":"stop","same":"x"`, `"same_then":"refuse"`, `"same_within":"1h"`, `"allow_same":"x"`, `"same":"x","ttl":"1m","same_within":"61s"`} {
		s.send("POST", "/v1/keys/d/claim", "{"+fields+"}").wantsProblem(400, "bad-request")
	}
}

func TestCancelOfAKey(t *testing.T) {
	s := newService(t)
	cancel := func(key string) *response { t.Helper(); return s.send("POST", "/v1/keys/"+key+"/cancel", "") }
	if got := cancel("k").wants(200).json(); got["state"] != "cancelled" {
		t.Errorf("a free key becomes %v", got)
	}
	if got := s.post("claim", `{"fingerprint":"f"}`).wants(200).json(); got["state"] != "completed" || got["response"].(map[string]any)["status"] != 409.0 {
		t.Errorf("its request gets %v", got)
	}
	s.send("POST", "/create", `{"idempotencyKey":"k","data":1}`).wantsProblem(409, "cancelled")
	for state, want := range map[string]int{"cancelled": 1, "completed": 0, "": 1} {
		if got := s.send("GET", "/v1/keys?state="+state, "").wants(200).json()["keys"].([]any); len(got) != want {
			t.Errorf("%d keys are listed as %q", len(got), state)
		}
	}
	s.send("POST", "/v1/keys/running/claim", `{"on_lapse":"block"}`).wants(201)
	if p := cancel("running").wantsHeader("Retry-After", "1").wantsProblem(409, "in-progress"); !strings.Contains(p["detail"].(string), "cannot be cancelled now") {
		t.Errorf("a running key is %v", p)
	}
	s.node.advance(time.Minute)
	cancel("running").wantsProblem(409, "outcome-unknown")
	s.send("POST", "/v1/keys/running/resolve", `{"response":{"status":201,"body":"paid"}}`).wants(200)
	if p := cancel("running").wantsProblem(409, "completed"); p["original_status"] != 201.0 {
		t.Errorf("a completed key is %v", p)
	}
	if got := s.send("GET", "/v1/keys/running", "").wants(200).body; !strings.Contains(got, `"body":"paid"`) {
		t.Errorf("after that its record is %s", got)
	}
	s.send("POST", "/v1/keys/k/cancel", `{"ttl":"31d"}`).wantsProblem(400, "bad-request")
}
