package api

import (
	"crypto/tls"
	"io"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/fsm"
)

// newClosedService returns a service that needs credentials. "onced_file" is the operator's secret.
func newClosedService(t *testing.T) *service {
	return newService(t, func(c *Config) {
		c.Closed, c.IsOperator = true, isFile
	})
}

// as sends a request with a credential.
func (s *service) as(secret, method, path, body string) *response {
	s.t.Helper()
	return s.send(method, path, body, "Authorization", "Bearer "+secret)
}

// secret returns the secret in a response.
func (a *response) secret(status int) string {
	a.t.Helper()
	secret, _ := a.wants(status).wantsHeader("Cache-Control", "no-store").json()["token"].(string)
	return secret
}

const operatorSecret = "onced_file"

func isFile(_ *tls.ConnectionState, secret string) bool { return secret == operatorSecret }

func TestTheListSaysWhetherATokenIsStillNeeded(t *testing.T) {
	s := newClosedService(t)
	s.as(operatorSecret, "POST", "/v1/tokens", `{"name":"shop","namespace":"shop"}`).wants(201)
	s.as(operatorSecret, "POST", "/v1/tokens/shop/rotate", `{"overlap":"1h"}`).wants(200)
	s.as(operatorSecret, "POST", "/v1/tokens/shop/rotate", `{"overlap":"1m"}`).wants(200)
	s.node.uses = cluster.TokenUses{Since: startTime - 1000, Last: map[string]int64{s.node.Tokens()[0].Id: startTime + 500}}
	lists := func(want string) {
		t.Helper()
		if got := s.as(operatorSecret, "GET", "/v1/tokens", "").wants(200).body; !strings.HasSuffix(got, want) {
			t.Errorf("got %s, want %s at its end", got, want)
		}
	}
	lists(`"old_secret_until":"2023-11-14T22:14:20.000Z","last_used_at":"2023-11-14T22:13:20.500Z"}],"uses_since":"2023-11-14T22:13:19.000Z"}`)
	s.node.advance(time.Minute)
	s.node.uses = cluster.TokenUses{}
	lists(`"created_at":"2023-11-14T22:13:20.000Z"}]}`)
}

func TestATokenIsCreatedRotatedAndRevoked(t *testing.T) {
	s := newClosedService(t)
	shop := s.as(operatorSecret, "POST", "/v1/tokens", `{"name":"shop","namespace":"shop","expires":"1h"}`).secret(201)
	s.as(operatorSecret, "POST", "/v1/tokens", `{"name":"shop","namespace":"shop"}`).wantsProblem(409, "conflict")
	s.as(shop, "POST", "/v1/keys/k/claim", "").wants(201)
	rotated := s.as(operatorSecret, "POST", "/v1/tokens/shop/rotate", `{"overlap":"1m"}`).secret(200)
	s.as(rotated, "POST", "/v1/keys/k/complete", `{"fence":1,"response":{"status":200,"body":"done"}}`).wants(200)
	s.as(shop, "POST", "/v1/keys/k/claim", "").wants(200).wantsHeader("Idempotent-Replayed", "true")
	s.node.advance(time.Minute)
	s.as(shop, "GET", "/v1/keys/k", "").wantsProblem(401, "unauthenticated")
	s.as(rotated, "GET", "/v1/keys/k", "").wants(200)

	list := s.as(operatorSecret, "GET", "/v1/tokens", "").wants(200).body
	if !strings.Contains(list, `"name":"shop","role":"client","namespace":"shop"`) || strings.Contains(list, rotated) || strings.Contains(list, "onced_") {
		t.Errorf("the list is %s", list)
	}
	s.as(operatorSecret, "DELETE", "/v1/tokens/shop", "").wants(204)
	s.as(rotated, "GET", "/v1/keys/k", "").wantsProblem(401, "unauthenticated")
	s.as(operatorSecret, "DELETE", "/v1/tokens/shop", "").wantsProblem(404, "not-found")
	s.as(operatorSecret, "POST", "/v1/tokens/shop/rotate", "").wantsProblem(404, "not-found")
	brief := s.as(operatorSecret, "POST", "/v1/tokens", `{"name":"brief","namespace":"brief","expires":"1m"}`).secret(201)
	s.node.advance(time.Minute)
	s.as(brief, "GET", "/v1/keys", "").wantsProblem(401, "unauthenticated")
	if strings.Contains(s.log.String(), "onced_") {
		t.Errorf("a secret is in the log: %s", s.log)
	}
}

func TestATokenIsWhatItsRoleMayDo(t *testing.T) {
	s := newClosedService(t)
	made := func(body string) string { return s.as(operatorSecret, "POST", "/v1/tokens", body).secret(201) }
	shop, bank := made(`{"name":"shop","namespace":"shop"}`), made(`{"name":"bank","namespace":"bank","role":"client"}`)
	till := made(`{"name":"till","namespace":"shop"}`)
	admin, monitor := made(`{"name":"admin","role":"operator"}`), made(`{"name":"prometheus","role":"monitor"}`)
	s.as(shop, "POST", "/v1/keys/k/claim", "").wants(201)
	for _, test := range []struct {
		method, path                       string
		shop, till, bank, admin, monitored int
	}{
		{"GET", "/v1/keys/k", 200, 200, 404, 404, 403},
		{"GET", "/v1/keys/k?namespace=shop", 403, 403, 403, 200, 403},
		{"GET", "/v1/cluster", 403, 403, 403, 200, 200},
		{"GET", "/metrics", 403, 403, 403, 200, 200},
		{"GET", "/v1/tokens", 403, 403, 403, 200, 403},
		{"GET", "/v1/backup", 403, 403, 403, 200, 403},
	} {
		for i, secret := range []string{shop, till, bank, admin, monitor} {
			want := []int{test.shop, test.till, test.bank, test.admin, test.monitored}[i]
			if got := s.as(secret, test.method, test.path, "").status; got != want {
				t.Errorf("%s %s as %d: %d, want %d", test.method, test.path, i, got, want)
			}
		}
	}
	if got := s.as(bank, "GET", "/v1/keys", "").wants(200).body; got != `{"keys":[]}` {
		t.Errorf("another tenant sees %s", got)
	}
}

func TestAClientTokenNeedsANamespace(t *testing.T) {
	s := newClosedService(t)
	for _, body := range []string{`{"name":"a","namespace":"shop"}`, `{"name":"b","namespace":"shop"}`, `{"name":"prometheus","role":"monitor"}`} {
		s.as(operatorSecret, "POST", "/v1/tokens", body).wants(201)
	}
	for _, body := range []string{`{"name":"till"}`, `{"name":"till","role":"client"}`} {
		detail := s.as(operatorSecret, "POST", "/v1/tokens", body).wantsProblem(400, "bad-request")["detail"].(string)
		if !strings.Contains(detail, "--namespace till") || !strings.HasSuffix(detail, `: "default", "shop"`) || len(s.node.Tokens()) != 3 {
			t.Errorf("%s: %s", body, detail)
		}
	}
}

func TestATokenIsRefusedWithWhatIsWrong(t *testing.T) {
	s := newClosedService(t)
	for body, hint := range map[string]string{
		``:                                    "name",
		`{"name":"a b"}`:                      "letters",
		`{"name":"operator"}`:                 "cluster file",
		`{"name":"a","role":"admin"}`:         "client, operator, monitor or gateway",
		`{"name":"a","namespace":""}`:         "1 to 255",
		`{"name":"a","expires":"10 days"}`:    "duration",
		`{"name":"a","expires":"1ms"}`:        "from 1m to 3650d",
		`{"name":"a","ttl":"1h"}`:             "expires",
		`{"name":"` + strings.Repeat("a", 65): "",
	} {
		if p := s.as(operatorSecret, "POST", "/v1/tokens", body).wantsProblem(400, "bad-request"); !strings.Contains(p["detail"].(string), hint) {
			t.Errorf("%s: %s", body, p["detail"])
		}
	}
	s.as(operatorSecret, "POST", "/v1/tokens/a/rotate", `{"overlap":"-1s"}`).wantsProblem(400, "bad-request")
	if len(s.node.Tokens()) != 0 {
		t.Error("a token was created")
	}
}

// TestANodeThatIsBehindDoesNotRefuseAToken: the node may learn about the token next.
func TestANodeThatIsBehindDoesNotRefuseAToken(t *testing.T) {
	s := newClosedService(t)
	s.node.notReady = errBroken
	s.as("onced_new_secret", "GET", "/v1/keys", "").wantsProblem(503, "unavailable")
	s.send("GET", "/v1/keys", "").wantsProblem(401, "unauthenticated")
}

func TestATokenOfALaterReleaseIsRefused(t *testing.T) {
	s := newClosedService(t)
	s.node.later = &fsm.Token{Id: "a", Name: "a", Namespace: "a", Role: fsm.Role_GATEWAY + 1}
	s.as("onced_a_secret", "GET", "/v1/keys", "").wantsProblem(403, "forbidden")
}

// The node learns of the revocation only when it catches up, as one that was down or paused.
func TestARevokedOperatorIsRefusedByANodeThatWasBehind(t *testing.T) {
	calls := [][2]string{{"GET", "/v1/keys/k?namespace=shop"}, {"POST", "/v1/keys/k/cancel?namespace=shop"}, {"GET", "/v1/keys?all_namespaces=true&key=k"}}
	for _, r := range routes() {
		for name, m := range r.methods {
			if m.access == Operator && name != "HEAD" && r.path != "/v1/cluster/bootstrap" {
				calls = append(calls, [2]string{name, strings.NewReplacer("{", "", "}", "").Replace(r.path)})
			}
		}
	}
	for _, call := range calls {
		t.Run(call[0]+" "+call[1], func(t *testing.T) {
			s, secret, revoke := withOperatorToken(t)
			s.node.afterBarrier = revoke
			s.as(secret, call[0], call[1], "").wantsProblem(401, "unauthenticated")
		})
	}
}

func withOperatorToken(t *testing.T) (s *service, secret string, revoke func()) {
	s = newClosedService(t)
	secret = s.as(operatorSecret, "POST", "/v1/tokens", `{"name":"deploy","role":"operator"}`).secret(201)
	id := s.node.Tokens()[0].Id
	return s, secret, func() { s.node.apply(&fsm.Command{Kind: fsm.Kind_REVOKE_TOKEN, Token: &fsm.Token{Id: id}}) }
}

// lateBody calls arrives before each read.
type lateBody struct {
	io.Reader
	arrives func()
}

func (b lateBody) Read(p []byte) (int, error) {
	b.arrives()
	return b.Reader.Read(p)
}

func TestABodyThatArrivesAfterTheRevocationCreatesNoToken(t *testing.T) {
	s, secret, revoke := withOperatorToken(t)
	r := httptest.NewRequest("POST", "/v1/tokens", lateBody{strings.NewReader(`{"name":"later","role":"operator"}`), revoke})
	r.Header.Set("Authorization", "Bearer "+secret)
	r.Header.Set("Content-Type", "application/json")
	s.serve(r).wantsProblem(401, "unauthenticated")
}

func TestWithoutAQuorumAnOperatorsTokenStillReadsMetricsAndForms(t *testing.T) {
	s, secret, _ := withOperatorToken(t)
	s.node.afterBarrier = func() { t.Error("the call needs a quorum") }
	s.as(secret, "GET", "/v1/cluster", "").wants(200)
	s.as(secret, "GET", "/metrics", "").wants(200)
	s.as(secret, "POST", "/v1/cluster/bootstrap", "").wants(204)
	s.as(operatorSecret, "POST", "/v1/cluster/transfer", "").wants(204)
}
