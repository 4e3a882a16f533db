package api

import (
	"strings"
	"testing"

	"github.com/onced/onced/fsm"
)

func TestTheTokenOfAServiceReachesNoOtherKeys(t *testing.T) {
	s := newService(t)
	for _, body := range []string{`{"name":"a","service":"pay"}`, `{"name":"a","role":"gateway","service":""}`, `{"name":"a","role":"gateway","service":"a/b"}`} {
		s.send("POST", "/v1/tokens", body).wantsProblem(400, "bad-request")
	}
	token := func(body string) []string {
		return []string{"Authorization", "Bearer " + s.send("POST", "/v1/tokens", body).wants(201).json()["token"].(string)}
	}
	pay, all := token(`{"name":"pay","role":"gateway","service":"pay"}`), token(`{"name":"all","role":"gateway"}`)
	if list := s.send("GET", "/v1/tokens", "").wants(200).body; strings.Count(list, `"service":"pay"`) != 1 {
		t.Errorf("the tokens are %s", list)
	}
	for _, namespace := range []string{"mail/default", "pay", "pay/default", "payments/default"} {
		s.failedInGateway(namespace, "lost")
		for _, kind := range []fsm.Kind{fsm.Kind_CLAIM, fsm.Kind_READ, fsm.Kind_RENEW, fsm.Kind_NOTE, fsm.Kind_FAIL, fsm.Kind_COMPLETE, fsm.Kind_RELEASE, fsm.Kind_CANCEL} {
			c := gatewayClaim()
			c.Kind, c.Namespace = kind, namespace
			if a := s.command(c, pay...); namespace == "pay/default" {
				a.wants(200)
			} else {
				a.wantsProblem(403, "forbidden")
			}
			s.command(c, all...).wants(200)
		}
	}
	c := gatewayClaim()
	c.Namespace, c.FormerNamespace = "pay/default", "mail/default"
	s.command(c, pay...).wantsProblem(403, "forbidden")
	for query, want := range map[string]int{"": 1, "?limit=1": 1, "?after_namespace=mail": 1, "?after_namespace=pay/default&after_key=lost": 0} {
		body := s.send("GET", "/v1/blocked"+query, "", pay...).wants(200).body
		if strings.Count(body, `"namespace"`) != want || strings.Count(body, `"pay/default"`) != want {
			t.Errorf("GET /v1/blocked%s lists %s", query, body)
		}
	}
	if body := s.send("GET", "/v1/blocked", "", all...).wants(200).body; strings.Count(body, `"namespace"`) != 4 {
		t.Errorf("a token without a service lists %s", body)
	}
	s.send("POST", "/v1/cluster/gateways", `{"name":"a","service":"pay","settings_digest":"aa"}`, pay...).wants(204)
	s.send("POST", "/v1/cluster/gateways", `{"name":"a","settings_digest":"aa"}`, pay...).wantsProblem(403, "forbidden")
	s.command(&fsm.Command{Kind: fsm.Kind_ERASE, Namespace: "pay/default", Key: "k"}, pay...).wantsProblem(400, "bad-request")
}

func TestAResponseIsErased(t *testing.T) {
	s := newService(t)
	s.post("erase", "").wantsProblem(404, "key-unknown")
	s.post("claim", "").wants(201)
	s.post("erase", "").wantsProblem(409, "in-progress")
	s.post("fail", `{"fence":1}`).wants(200)
	s.post("erase", "").wantsProblem(409, "conflict")
	s.post("complete", `{"fence":1,"response":{"status":201,"headers":{"Location":["/ann"]},"body":"ann"}}`).wants(200)
	s.post("erase", `{"fence":2}`).wantsProblem(409, "stale-fence")
	for _, call := range []string{"erase", "erase", "claim"} {
		if body := s.post(call, "").wants(200).body; strings.Contains(body, "ann") || !strings.Contains(body, `"body_dropped":true`) {
			t.Errorf("%s: %s", call, body)
		}
	}
}

func TestAFlagWithoutAValueIsRefused(t *testing.T) {
	s := newService(t)
	for _, call := range [][2]string{
		{"DELETE", "/resources/0198c0de-0000-7000-8000-000000000000?erase"}, {"DELETE", "/v1/keys/k?force"},
		{"GET", "/v1/keys?all_namespaces"}, {"GET", "/resources?all_namespaces"},
	} {
		for _, end := range []string{"", "="} {
			if body := s.send(call[0], call[1]+end, "").wants(400).body; !strings.Contains(body, "use true or false") {
				t.Errorf("%s%s: %s", call, end, body)
			}
		}
	}
}
