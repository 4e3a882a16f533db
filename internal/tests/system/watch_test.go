package system

import (
	"bufio"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
)

// call sends a request to node i. headers are alternating names and values.
func (c *processes) call(i int, method, path, body string, headers ...string) response {
	c.t.Helper()
	r, err := http.NewRequest(method, c.scheme+"://"+c.nodes[i].HTTP+path, strings.NewReader(body))
	if err != nil {
		c.t.Fatal(err)
	}
	for h := 0; h < len(headers); h += 2 {
		r.Header.Add(headers[h], headers[h+1])
	}
	res, err := c.client.Do(r)
	if err != nil {
		c.t.Fatal(err)
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		c.t.Fatal(err)
	}
	return response{res.StatusCode, string(b), res.Header.Get("Idempotent-Replayed") == "true"}
}

// metrics returns the metrics of node i: the sum of all values of each name.
func (c *processes) metrics(i int) map[string]float64 {
	c.t.Helper()
	values := map[string]float64{}
	for line := range strings.SplitSeq(c.call(i, "GET", "/metrics", "").body, "\n") {
		name, value, ok := strings.Cut(line, " ")
		if !ok || strings.HasPrefix(line, "#") {
			continue
		}
		v, err := strconv.ParseFloat(value, 64)
		if err != nil {
			c.t.Fatalf("metric %q: %v", line, err)
		}
		bare, _, _ := strings.Cut(name, "{")
		values[bare] += v
		if bare != name {
			values[name] = v
		}
	}
	return values
}

// The reference's table comes from a registry that a test assembles (cmd/onced), which could lack a part of the binary.
func TestANodeShowsNoMetricThatTheReferenceLacks(t *testing.T) {
	t.Parallel()
	reference, err := os.ReadFile("../../../docs/reference.md")
	if err != nil {
		t.Fatal(err)
	}
	c := startProcesses(t, 1)
	c.mustCreate(0, "k", "1")
	shown := regexp.MustCompile(`# TYPE (onced_[a-z_]+) `).FindAllStringSubmatch(c.call(0, "GET", "/metrics", "").body, -1)
	if len(shown) == 0 {
		t.Error("the node shows no metric")
	}
	for _, m := range shown {
		if !regexp.MustCompile("\\| `" + m[1] + "[`{]").Match(reference) {
			t.Errorf("%s is not in docs/reference.md: register it in allMetrics in cmd/onced, and generate the reference", m[1])
		}
	}
}

func TestTheMetricsMove(t *testing.T) {
	t.Parallel()
	c := startProcesses(t, 3)
	// The leader may change at any time, so only the sum over the cluster counts.
	sum := func() map[string]float64 {
		all := map[string]float64{}
		for i := range c.nodes {
			for name, value := range c.metrics(i) {
				all[name] += value
			}
		}
		return all
	}
	before := sum()
	rounds := 0
	write := func() {
		rounds++
		for i := range c.nodes {
			c.mustCreate(i, fmt.Sprintf("created-%d-%d", rounds, i), "1")
			c.call(i, "POST", fmt.Sprintf("/v1/keys/lapses-%d-%d/claim", rounds, i), `{"lease":"100ms","on_lapse":"block"}`)
			c.call(i, "POST", fmt.Sprintf("/v1/keys/stands-%d-%d/claim", rounds, i), `{"lease":"1h"}`)
		}
	}
	// The writes go on during the wait: a leader that is deposed before it sees its entry applied does not count it.
	moves := func(name string) {
		t.Helper()
		was := before[name]
		if math.IsNaN(was) { // onced_keys_blocked is missing until all nodes have reported their feature level
			was = 0
		}
		eventually.True(t, name+" to move", func() bool {
			write()
			return sum()[name] > was
		})
	}
	for _, name := range []string{
		"onced_http_requests_total", "onced_http_request_seconds_count",
		`onced_claims_total{outcome="created",surface="create"}`, `onced_claims_total{outcome="granted",surface="keys"}`,
		"onced_forward_seconds_count", "onced_commit_seconds_count", "onced_queue_seconds_count", "onced_log_write_seconds_count", "onced_replicate_seconds_count",
		"onced_batch_commands_count", "onced_apply_seconds_count",
		"onced_applied_index", "onced_expired_total", "onced_resources",
		`onced_records{state="claimed"}`, `onced_records{state="completed"}`, `onced_records{state="unknown"}`, "onced_keys_blocked",
	} {
		moves(name)
	}
	// A node responds without the leader once it has applied the create.
	eventually.True(t, "a replay from a node's own state", func() bool {
		c.mustCreate(0, "created-1-1", "1")
		return sum()["onced_local_replays_total"] > before["onced_local_replays_total"]
	})
	moves(`onced_claims_total{outcome="replay",surface="create"}`)
	eventually.True(t, "one leader and three nodes that are ready", func() bool {
		now := sum()
		return now["onced_is_leader"] == 1 && now["onced_ready"] == 3 && now["onced_members"] == 9 && now["onced_store_bytes"] > 0
	})
	eventually.True(t, "leadership to be handed on", func() bool { return c.call(0, "POST", "/v1/cluster/transfer", "").status == http.StatusNoContent })
	moves("onced_leader_changes_total")
	moves("onced_raft_term")
}

func TestTheLogTellsNoKeyBodyOrToken(t *testing.T) {
	t.Parallel()
	c := startProcesses(t, 3, "--log-level", "debug", "--request-timeout", "1s")
	token := []string{"Authorization", "Bearer secret-token"}
	for _, body := range []string{`{"idempotencyKey":"secret-key","data":"secret-data"}`, `{"idempotencyKey":"secret key","data":1}`, `{"secret-member":1}`, `secret`} {
		c.call(0, "POST", "/create", body, token...)
	}
	for _, path := range []string{"/v1/keys/secret-key", "/v1/keys/secret%20key", "/secret-path", "/v1/keys?prefix=secret", "/v1/keys?secret=1", "/resources/secret"} {
		c.call(0, "GET", path, "", token...)
	}
	for _, bytes := range []string{
		"POST /create HTTP/1.1\r\nHost: secret\r\nIdempotency-Key: secret\x00\r\n\r\n",
		"POST /create HTTP/1.1\r\nHost: x\r\nAuthorization: secret\r\nContent-Length: 9\r\n\r\nsecret", // and hangs up
	} {
		conn, err := net.Dial("tcp", c.nodes[0].HTTP)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(conn, bytes); err != nil {
			t.Fatal(err)
		}
		if err := conn.(*net.TCPConn).CloseWrite(); err != nil {
			t.Fatal(err)
		}
		if res, err := http.ReadResponse(bufio.NewReader(conn), nil); err == nil {
			res.Body.Close()
		}
		conn.Close()
	}
	c.kill(1)
	c.kill(2)
	if a := c.call(0, "POST", "/v1/keys/secret-other/claim", `{"fingerprint":"secret-data"}`, token...); a.status != http.StatusServiceUnavailable {
		t.Fatalf("without a quorum: %+v", a)
	}
	eventually.True(t, "the failure to be logged", func() bool { return strings.Contains(c.nodes[0].Log.String(), `problem=unavailable key=`) })
	for _, p := range c.nodes {
		for line := range strings.SplitSeq(p.Log.String(), "\n") {
			if strings.Contains(line, "secret") {
				t.Errorf("%s logs %s", p.ID, line)
			}
		}
	}
}

func TestFiftyClientsWithOneKeyOnThreeNodesRunItOnce(t *testing.T) {
	t.Parallel()
	c := startProcesses(t, 3)
	all := func(call func(i int) response) (responses []response) {
		responses = make([]response, 50)
		var wg sync.WaitGroup
		for n := range responses {
			wg.Go(func() { responses[n] = call(n % 3) })
		}
		wg.Wait()
		return responses
	}
	first := 0
	created := all(func(i int) response { return c.call(i, "POST", "/create", `{"idempotencyKey":"k","data":1}`) })
	for _, a := range created {
		if a.status != http.StatusCreated || a.body != created[0].body {
			t.Errorf("created %+v, another got %s", a, created[0].body)
		}
		if !a.replayed {
			first++
		}
	}
	if first != 1 {
		t.Errorf("%d first runs of a create, want 1", first)
	}
	granted := ""
	for _, a := range all(func(i int) response { return c.call(i, "POST", "/v1/keys/held/claim", "") }) {
		switch {
		case a.status == http.StatusCreated && granted == "":
			granted = a.body
		case a.status != http.StatusConflict || !strings.Contains(a.body, "in-progress"):
			t.Errorf("claimed %+v, after the grant %s", a, granted)
		}
	}
	fence := regexp.MustCompile(`"fence":(\d+)`).FindStringSubmatch(granted)
	if fence == nil {
		t.Fatalf("grant %q", granted)
	}
	// One completion releases all waiting requests, on every node.
	completed := make(chan response, 1)
	go func() {
		completed <- c.call(1, "POST", "/v1/keys/held/complete", fmt.Sprintf(`{"fence":%s,"response":{"status":200,"body":"done"}}`, fence[1]))
	}()
	for _, a := range all(func(i int) response { return c.call(i, "POST", "/v1/keys/held/claim", "", "Prefer", "wait=30") }) {
		if a.status != http.StatusOK || !a.replayed || !strings.Contains(a.body, `"body":"done"`) {
			t.Errorf("a waiter got %+v", a)
		}
	}
	if a := <-completed; a.status != http.StatusOK {
		t.Errorf("completed %+v", a)
	}
}
