package gateway

import (
	"net/http"
	"strings"
	"testing"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/virtual"
)

// TestErrorsHaveTheFormOfTheProtocol is of errors that no agent causes. cmd/onced has the others,
// with the settings of docs/gateway/routes.md.
func TestErrorsHaveTheFormOfTheProtocol(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) {
			c.Default.Errors, c.Default.Namespace = "acp", "shared" // so no Authorization is needed
			c.Routes = []Route{
				{Path: "/ucp/{rest:.*}", Errors: "ucp"},
				{Path: "/others", Errors: "problem"},
			}
		})
		g.replaceUpstream(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if strings.HasSuffix(r.URL.Path, "/lost") {
				panic(http.ErrAbortHandler)
			}
			w.Header().Set("Request-Id", "its own")
		}))
		get := func(path string) call { return call{http.MethodGet, path, "", http.Header{"Request-Id": {"r1"}}} }
		wants := func(a *reply, status int, after string, texts ...string) {
			t.Helper()
			a.wants(status).wantsHeader("Content-Type", "application/json").wantsHeader("Retry-After", after)
			for _, text := range texts {
				if !strings.Contains(a.body, text) {
					t.Errorf("%s does not have %s", a.body, text)
				}
			}
		}
		for range 2 { // the outcome is unknown, and then the retry finds it so
			wants(g.send(0, post("/lost", "k", "")), 409, "60", `"type":"invalid_request"`, `"code":"idempotency_in_flight","message":"the `)
			wants(g.send(0, post("/ucp/lost", "k2", "")), 503, "60", `{"code":"idempotency_in_flight","content":"the `)
		}
		g.send(0, post("/others", "a b", "")).wantsProblem(400, "key-invalid").wantsHeader("Idempotency-Key")
		g.send(0, get("/x")).wants(200).wantsHeader("Request-Id", "r1")
		g.send(0, get("/others")).wants(200).wantsHeader("Request-Id", "its own")
		g.loseUpstream()
		wants(g.send(0, get("/x")), 503, "1", `"type":"service_unavailable"`, `"code":"upstream_unreachable","message":"`)
		wants(g.send(0, get("/ucp/x")), 503, "1", `{"code":"upstream_unreachable","content":"`)
	})
}

// TestAgentsSeeNoOtherConflict is of problems with status 409 that neither protocol defines.
func TestAgentsSeeNoOtherConflict(t *testing.T) {
	for _, name := range []agentProtocol{"acp", "ucp"} {
		for p, want := range map[*protocol.Problem]int{protocol.StaleFence: 400, protocol.Conflict: 503} {
			if status := name.statusOf(p); status != want {
				t.Errorf("%s in %s has status %d", p.Slug, name, status)
			}
		}
	}
}

func TestARetryIsReplayedAfterItsRouteHasChangedToACP(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		errors := "problem" // of the first gateway
		g := startRig(t, 2, func(c *Config) {
			c.Default.Errors, c.Default.Namespace, errors = errors, "shared", config.ACP
		})
		c := post("/x", "k", "{}", "Content-Type", "application/json; charset=utf-8")
		first := g.send(0, c).wants(200).first()
		g.send(1, c).wants(200).replay().wantsBody(first.body)
	})
}
