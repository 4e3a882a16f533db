package system

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
)

func TestARetryOfAnErasedResponseDoesNotRun(t *testing.T) {
	t.Parallel()
	g := &gated{up: startUpstream(t), processes: startProcesses(t, 2)}
	upstream := "--upstream=http://" + g.up.addr
	g.addrs = []string{g.gatewayFor(upstream, withGuests, "--service=pay").HTTP}
	if r := g.send(0, "/charges", "order-1"); r.status != http.StatusCreated {
		t.Fatalf("the payment gets %d %s (%v)", r.status, r.body, r.err)
	}
	erase := []string{"key", "erase", "order-1", "--namespace", "pay/default"}
	create := []string{"token", "create", "pay", "--role", "gateway", "--service", "pay"}
	eventually.True(t, "both nodes to confirm the erasure", func() bool {
		_, _, err := operate(t, nil, append(erase, "--addr", g.nodes[0].HTTP)...)
		if err != nil && !strings.Contains(err.Error(), "until it has caught up") {
			t.Fatal(err)
		}
		return err == nil
	})
	if a := g.call(1, "GET", "/v1/keys/order-1?namespace=pay/default&consistency=local", ""); !strings.Contains(a.body, `"body_dropped":true`) {
		t.Errorf("the other node has %s", a.body)
	}
	token := "--token-file=" + writeFile(t, g.must(create...))
	g.addrs = append(g.addrs, g.gatewayFor(upstream, withGuests, "--service=pay", token).HTTP)
	for i := range g.addrs {
		g.send(i, "/charges", "order-1").wantsProblem(http.StatusGone, "response-not-kept")
	}
	if hits := g.up.hits("order-1"); len(hits) != 1 {
		t.Errorf("the service got %v", hits)
	}
}

func TestAGatewayWithTheTokenOfAnotherServiceIsNotReady(t *testing.T) {
	t.Parallel()
	c, beside := startProcesses(t, 1), newProcesses(t, 3)
	token := writeFile(t, c.must("token", "create", "pay", "--role", "gateway", "--service", "pay"))
	for i, service := range []string{"pay", "payments", ""} {
		beside.runGateway(i, c, "--listen", freeAddr(t), "--upstream", "http://"+freeAddr(t), byAuthorization, "--token-file", token, "--service="+service)
	}
	eventually.True(t, "the gateway of that service", func() bool { return beside.ready(0) })
	for i := 1; i < 3; i++ {
		eventually.True(t, "the reason in the log", func() bool {
			return strings.Contains(beside.nodes[i].Log.String(), "only for gateways with --service pay")
		})
		if beside.ready(i) {
			t.Errorf("gateway %d is ready", i)
		}
	}
}

func TestNoLaterBackupHasErasedData(t *testing.T) {
	t.Parallel()
	c := startProcesses(t, 1)
	field := func(name string, args ...string) string {
		var fields map[string]json.RawMessage
		if err := json.Unmarshal([]byte(c.must(args...)), &fields); err != nil {
			t.Fatal(err)
		}
		return strings.Trim(string(fields[name]), `"`)
	}
	// Each of these stores a text under a key, and returns the commands that erase it.
	ways := map[string]func(key, text string) [][]string{
		"response": func(key, text string) [][]string {
			c.must("key", "complete", key, "--fence", field("fence", "key", "claim", key), "--status", "200", "--body="+text)
			return [][]string{{"key", "erase", key}}
		},
		"resource": func(key, text string) [][]string {
			return [][]string{{"resource", "delete", "--erase", field("id", "resource", "create", key, "--data", `"`+text+`"`)}}
		},
		"replaced-resource": func(key, text string) [][]string {
			id := field("id", "resource", "create", key, "--data", `"`+text+`"`)
			c.mustCreate(0, key+"-successor", `1,"replaces":"`+id+`"`)
			return [][]string{{"resource", "delete", "--erase", id}}
		},
		"swept-resource": func(key, text string) [][]string { // its row is gone before the erase
			id := field("id", "resource", "create", key, "--data", `"`+text+`"`)
			return [][]string{{"key", "forget", key}, {"resource", "delete", id}, {"resource", "delete", "--erase", id}}
		},
		"deleted-resource": func(key, text string) [][]string {
			return [][]string{{"resource", "delete", field("id", "resource", "create", key, "--data", `"`+text+`"`)}, {"backup", "-"}, {"key", "erase", key}}
		},
	}
	has := func(backup, text string) bool { // compression may split the text
		return strings.Contains(backup, text[:20]) || strings.Contains(backup, text[140:160]) || strings.Contains(backup, text[280:])
	}
	for name, store := range ways {
		for _, crash := range []bool{false, true} {
			text := unlike(300)
			erase := store(fmt.Sprint(name, crash), text)
			if !has(c.must("backup", "-"), text) { // a backup also writes the store's memory to its files
				t.Fatalf("%s: the text is not found in a backup", name)
			}
			for _, command := range erase {
				c.must(command...)
			}
			if crash {
				c.kill(0)
				if backup, _, err := operate(t, nil, "backup", "--data-dir", c.nodes[0].Dir, "-"); err != nil || has(backup, text) {
					t.Errorf("%s: the backup of the stopped node has the text, or fails: %v", name, err)
				}
				c.start(0)
				c.awaitReady()
			}
			if has(c.must("backup", "-"), text) {
				t.Errorf("%s: the backup has the text (after a crash: %v)", name, crash)
			}
		}
	}
}
