package system

import (
	"encoding/json"
	"maps"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/shed"
	"github.com/onced/onced/internal/tests/loopback"
)

func TestNginxWritesItsOwnErrorsAsANodeDoes(t *testing.T) {
	t.Parallel()
	refusal := respond.ProblemOf(&shed.Refusal{RetryAfter: 7 * time.Second})
	overloaded, down := startRefuser(t, refusal).addr, loopback.Refusing(t)
	fields := func(body string) (all map[string]any) {
		if err := json.Unmarshal([]byte(body), &all); err != nil {
			t.Fatalf("%s: %v", body, err)
		}
		return all
	}
	post := func(path string, nodes ...string) string {
		t.Helper()
		status, header, body := sendOnce(t, http.MethodPost, "http://"+nginxForNodes(t, nodes, "")+path, "k", strings.NewReader("{}"))
		if header.Get("X-Content-Type-Options") != "nosniff" {
			t.Errorf("a browser may guess the type of this response: %d %v %s", status, header, body)
		}
		return body
	}

	if got, want := post("/create", overloaded, overloaded, overloaded), string(refusal.JSON()); !maps.Equal(fields(got), fields(want)) {
		t.Errorf("nginx refuses with\n%sand a node with\n%s", got, want)
	}
	for _, nodes := range [][]string{{dying(t, true, new(atomic.Int64)), down, overloaded}, {down, down, down}} {
		if got := fields(post("/create", nodes...)); got["type"] != protocol.ProblemType+protocol.Unavailable.Slug || got["title"] != protocol.Unavailable.Title {
			t.Errorf("after a node has failed, nginx responds with %v", got)
		}
	}
	post("/v1/cluster/transfer", down, down, down)
}
