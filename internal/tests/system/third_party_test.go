package system

import (
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/api"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/eventually"
)

// TestAGatewayInFrontOfAThirdParty runs the settings that docs/gateway/routes.md shows.
func TestAGatewayInFrontOfAThirdParty(t *testing.T) {
	t.Parallel()
	got := make(chan *http.Request, 3)
	party := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		got <- r
		w.WriteHeader(http.StatusCreated)
	}))
	defer party.Close()
	page, err := os.ReadFile("../../../docs/gateway/routes.md")
	if err != nil {
		t.Fatal(err)
	}
	blocks := fenced.FindAllStringSubmatch(string(page), -1)
	settings := blocks[slices.IndexFunc(blocks, func(b []string) bool { return b[1] == "yaml" && strings.Contains(b[2], "third-party: true") })][2]
	g := &gated{processes: startProcesses(t, 1)}
	p := g.gatewayFor("--config", writeFile(t, settings), "--upstream", party.URL, "--log-format", "json", "--log-level", "error")
	g.addrs = []string{p.HTTP}

	const trace = "4bf92f3577b34da6a3ce929d0e0e4736"
	header := []string{
		"Authorization", "Bearer secret", "Traceparent", "00-" + trace + "-00f067aa0ba902b7-01",
		"Forwarded", "for=10.0.0.9", "X-Forwarded-Port", "9000", "X-Real-IP", "10.0.0.9", "Via", "1.1 inner", "Onced-Token", "onced_secret",
	}
	for _, path := range []string{"/v1/messages", "/v1/messages", "/secret"} { // an original request, a replay, and one that is passed through
		if r := g.send(0, path, "secret-key", header...); r.status != http.StatusCreated {
			t.Fatalf("%s gets %d %s (%v)", path, r.status, r.body, r.err)
		}
	}
	if len(got) != 2 {
		t.Fatalf("the third party got %d requests", len(got))
	}
	for range 2 {
		r := <-got
		names := strings.Join(slices.Sorted(maps.Keys(r.Header)), " ")
		if "http://"+r.Host != party.URL || names != "Accept-Encoding Authorization Content-Length Idempotency-Key Traceparent User-Agent" {
			t.Errorf("%s came for the host %s, with %s", r.URL, r.Host, names)
		}
	}

	eventually.True(t, "the access log", func() bool { return strings.Count(p.Log.String(), "\n") == 3 })
	if strings.Contains(p.Log.String(), "secret") {
		t.Errorf("the log has a path, key or credential:\n%s", &p.Log)
	}
	var found struct{ Keys []api.Record }
	if err := json.Unmarshal([]byte(g.must("key", "find", "secret-key")), &found); err != nil || len(found.Keys) != 1 {
		t.Fatalf("found %v (%v)", found, err)
	}
	operation := fsm.Key{Namespace: found.Keys[0].Namespace, Key: "secret-key"}.Operation()
	want := map[string]string{"first": "/v1/messages" + operation, "replayed": "/v1/messages" + operation, "passed": "default"}
	for text := range strings.Lines(p.Log.String()) {
		var line struct {
			Route, Outcome, Operation string
			Status                    int
			Ms                        float64
			Upstream                  float64 `json:"upstream_ms"`
			Trace                     string  `json:"trace_id"`
		}
		if err := json.Unmarshal([]byte(text), &line); err != nil || want[line.Outcome] != line.Route+line.Operation ||
			line.Status != http.StatusCreated || line.Trace != trace || line.Ms <= line.Upstream || line.Upstream > 0 != (line.Outcome == "first") {
			t.Errorf("a line is %s (%v)", text, err)
		}
		delete(want, line.Outcome)
	}
}
