package system

import (
	"net/http"
	"strings"
	"testing"
)

// checksHost is a service that loses the response at /crash. It reports the outcome only to a
// request for its own host, as Django does.
func checksHost(w http.ResponseWriter, r *http.Request) {
	switch {
	case r.URL.Path != "/outcome":
		chargeOrCrash(w, r)
	case r.Host != "shop.example":
		w.WriteHeader(http.StatusBadRequest)
	default:
		w.Header().Set("Onced-Fence", r.Header.Get("Onced-Fence"))
		w.Header().Set("Onced-Outcome", r.Header.Get("X-Outcome"))
	}
}

// blockedBeforeSettle returns a node and a gateway with these keys blocked. The gateway was
// restarted with settle and settle-repeat afterwards.
func blockedBeforeSettle(t *testing.T, keys ...string) (c *processes, gateway string) {
	c, beside, gateway := startProcesses(t, 1), newProcesses(t, 1), freeAddr(t)
	flags := []string{"--upstream", serve(t, http.HandlerFunc(checksHost)), "--service", "shop", "--namespace", "shared", "--listen", gateway}
	beside.runGateway(0, c, flags...)
	beside.awaitReady()
	for _, key := range keys {
		postWithKey(t, gateway, "/crash", key, "Bearer ann", `{}`)
	}
	beside.terminate(0)
	beside.runGateway(0, c, append(flags, "--settle", "/outcome", "--settle-repeat", "Host,X-Outcome")...)
	beside.awaitReady()
	return c, gateway
}

func TestAnOperatorHasBlockedKeysCheckedAgain(t *testing.T) {
	if testing.Short() {
		t.Skip("gateways list blocked keys only every 5 s")
	}
	t.Parallel()
	c, gateway := blockedBeforeSettle(t, "paid", "unpaid")
	ask := func(key string, fails bool, want string, flags ...string) {
		t.Helper()
		out, said, err := operate(t, nil, append([]string{"key", "ask", key, "--namespace", "shop/default", "--addr", c.nodes[0].HTTP}, flags...)...)
		if err != nil {
			said += err.Error()
		}
		if fails != (err != nil) || !strings.Contains(out+said, want) {
			t.Errorf("key ask %s %v: %s%s, want %q", key, flags, out, said, want)
		}
	}
	ask("paid", true, "--ledger-covered")
	ask("unpaid", false, "is requested", "--ledger-covered", "--wait", "0s")
	ask("paid", true, "the header Host was not stored", "--ledger-covered")
	done := make(chan struct{})
	go func() {
		defer close(done)
		ask("unpaid", false, "The next retry runs", "--header", "Host: shop.example", "--header", "X-Outcome: none")
	}()
	ask("paid", false, `"status": 201`, "--header", "Host: shop.example", "--header", "X-Outcome: 201")
	<-done
	if status := postWithKey(t, gateway, "/crash", "paid", "Bearer ann", `{}`); status != http.StatusCreated {
		t.Errorf("the retry gets %d", status)
	}
}

func TestThePageRequestsAnOutcomeCheckAndShowsProblems(t *testing.T) {
	if testing.Short() {
		t.Skip("this test needs a browser")
	}
	t.Parallel()
	c, gateway := blockedBeforeSettle(t, "paid")
	b := browse(t, "http://"+c.nodes[0].HTTP+"/ui/")
	b.await(ignoreDisks)
	b.press("Ask the service")
	b.eval(`at("headers").value = "Host shop.example", at("covered").checked = true`)
	b.press("Request an outcome check")
	b.await(`at("refusal").textContent.includes("Name: value")`)
	b.looksRight("check")
	b.eval(`at("headers").value = "Host: shop.example\nX-Outcome: 201\n"`)
	b.press("Request an outcome check")
	b.await(`at("decide").hidden && at("found").textContent.includes("Completed with 201")`)

	for range 20 {
		postWithKey(t, gateway, "/charges", "paid", "Bearer ann", `{"another":"request"}`)
	}
	b.await(`at("now").textContent === "Route default of shop has a problem" && at("gateways").textContent.includes("problem on default")`)
	b.looksRight("problem")
	if _, said, err := operate(t, nil, "status", "--addr", c.nodes[0].HTTP); err != nil || !strings.Contains(said, "the key was used with a different request") {
		t.Errorf("onced status says %s (%v)", said, err)
	}
}
