package system

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
)

func TestARetryOfAnErasedResponseDoesNotRun(t *testing.T) {
	t.Parallel()
	g := &gated{up: startUpstream(t), processes: startProcesses(t, 2)}
	upstream := "--upstream=http://" + g.up.addr
	g.addrs = []string{g.gatewayFor(upstream, shortKeys, "--service=pay").HTTP}
	if r := g.send(0, "/charges", "order-1"); r.status != http.StatusCreated {
		t.Fatalf("the payment gets %d %s (%v)", r.status, r.body, r.err)
	}
	erase := []string{"key", "erase", "order-1", "--namespace", "pay/default"}
	create := []string{"token", "create", "pay", "--role", "gateway", "--service", "pay"}
	eventually.True(t, "both nodes to confirm the erasure", func() bool {
		_, _, err := operate(t, nil, append(erase, "--addr", g.nodes[0].HTTP)...)
		if err != nil && !strings.Contains(err.Error(), "until it has caught up: repeat the call") {
			t.Fatal(err)
		}
		return err == nil
	})
	if a := g.call(1, "GET", "/v1/keys/order-1?namespace=pay/default&consistency=local", ""); !strings.Contains(a.body, `"body_dropped":true`) {
		t.Errorf("the other node has %s", a.body)
	}
	token := "--token-file=" + writeFile(t, g.must(create...))
	g.addrs = append(g.addrs, g.gatewayFor(upstream, shortKeys, "--service=pay", token).HTTP)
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
		beside.runGateway(i, c, "--listen", freeAddr(t), "--upstream", "http://"+freeAddr(t), "--token-file", token, "--service="+service)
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

func TestEraseSaysThatALaterBackupStillHasTheText(t *testing.T) {
	t.Parallel()
	c, text := startProcesses(t, 1), unlike(300)
	var claim struct{ Fence json.Number }
	if err := json.Unmarshal([]byte(c.must("key", "claim", "order-1")), &claim); err != nil {
		t.Fatal(err)
	}
	c.must("key", "complete", "order-1", "--fence", claim.Fence.String(), "--status", "200", "--body="+text)
	c.must("backup", "-") // a backup writes the store's memory to its files
	_, note, err := operate(t, nil, "key", "erase", "order-1", "--addr", c.nodes[0].HTTP)
	if err != nil || !strings.Contains(note, "even after the erase, still contain them") {
		t.Errorf("the erase says %q, %v", note, err)
	}
	restored := newProcesses(t, 1)
	file := writeFile(t, c.must("backup", "-"))
	if _, _, err := operate(t, nil, "restore", file, "--data-dir", restored.nodes[0].Dir); err != nil {
		t.Fatal(err)
	}
	restored.start(0)
	restored.awaitReady()
	if record := restored.must("key", "get", "order-1"); !strings.Contains(record, "body_dropped") || strings.Contains(record, text) {
		t.Errorf("a restored cluster serves %s", record)
	}
}
