package system

import (
	"encoding/json"
	"errors"
	"maps"
	"strings"
	"sync"
	"testing"

	onced "github.com/onced/onced/client"
)

// accessLines counts the lines of the access log, by a text such as "api /create key-reused other-api".
func accessLines(log string) map[string]int {
	counts := map[string]int{}
	for text := range strings.Lines(log) {
		var line struct{ Msg, Port, Route, Outcome, Reason string }
		if json.Unmarshal([]byte(text), &line) == nil && line.Msg == "request" {
			counts[strings.TrimSpace(strings.Join([]string{line.Port, line.Route, line.Outcome, line.Reason}, " "))]++
		}
	}
	return counts
}

func TestANodeLogsEachCreateAtItsAPIAndAtItsGateway(t *testing.T) {
	t.Parallel()
	gateway := plainClient{addr: freeAddr(t)}
	nodes := startProcesses(t, 1, "--access-log", "--log-format", "json", "--log-level", "error", "--gateway-addr", gateway.addr, "--upstream", newCountingUpstream(t).url, withGuests)
	node := nodes.nodes[0]
	c, err := onced.New(onced.Config{Nodes: []string{node.HTTP}})
	orFatal(t, err)
	defer c.CloseIdleConnections()
	creates := 0
	for range 3 { // the first round gets the offer of batches
		var all sync.WaitGroup
		for range 8 {
			creates++
			all.Go(func() {
				if _, err := c.CreateResource(t.Context(), "private", onced.CreateOptions{}); err != nil {
					t.Error(err)
				}
			})
		}
		all.Wait()
	}
	for _, o := range c.CreateResources(t.Context(), []onced.Create{{Data: "private"}, {Data: "private"}}) {
		orFatal(t, o.Err)
		creates++
	}
	for i, data := range []string{"private", "private", "other"} {
		if _, err := c.CreateResource(t.Context(), data, onced.CreateOptions{Key: "private"}); errors.Is(err, onced.ErrKeyReused) != (i == 2) {
			t.Errorf("create %d: %v", i+1, err)
		}
	}
	gateway.expect(t, 201, "POST /private", `{"a":"private"}`, "Idempotency-Key", randomKey)
	gateway.expect(t, 422, "POST /private", `{"a":"other"}`, "Idempotency-Key", randomKey)
	nodes.terminate(0)

	want := map[string]int{
		"api /create first": creates + 1, "api /create replayed": 1, "api /create key-reused other-fingerprint": 1,
		"gateway default first": 1, "gateway default reused other-fingerprint": 1,
	}
	if got := accessLines(node.Log.String()); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if log := node.Log.String(); strings.Contains(log, "private") || strings.Contains(log, randomKey) {
		t.Errorf("the log has a key, a path or data:\n%s", log)
	}
}
