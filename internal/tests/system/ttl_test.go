package system

import (
	"net/http"
	"strconv"
	"strings"
	"testing"
)

func TestASidecarKeepsKeysAsLongAsTheNodesUnlessItHasATTL(t *testing.T) {
	t.Parallel()
	c := newProcesses(t, 1)
	c.extra = []string{"--ttl", "72h"}
	c.start(0)
	c.awaitReady()
	upstream := "--upstream=" + serve(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusCreated) }))
	routes := "--config=" + writeFile(t, "routes: [{path: /charges, preset: payment}, {path: /hooks, preset: webhook}, {path: /day, ttl: 24h}]")
	plain, written := c.gatewayFor(upstream, routes, byAuthorization, "--service=plain"), c.gatewayFor("--upstream="+serve(t, http.NotFoundHandler()), byAuthorization, "--service=written", "--ttl=24h")
	for url, hours := range map[string]int{
		plain.HTTP + "/orders": 72, plain.HTTP + "/charges": 72, plain.HTTP + "/hooks": 96, plain.HTTP + "/day": 24, written.HTTP + "/orders": 24,
	} {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+url, strings.NewReader("{}"))
		orFatal(t, err)
		r.Header.Set("Authorization", "Bearer ann")
		r.Header.Set("Idempotency-Key", url)
		res, err := http.DefaultClient.Do(r)
		orFatal(t, err)
		res.Body.Close()
		if left, _ := strconv.Atoi(res.Header.Get("Idempotency-TTL")); (left+600)/3600 != hours {
			t.Errorf("%s responds with %d, and keeps the key for %d s, want %d h", url, res.StatusCode, left, hours)
		}
	}
}
