package system

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
)

// startForPage starts n nodes with these blocked keys, and opens the page of the first node. The keys are percent-encoded.
func startForPage(t *testing.T, n int, blocked ...string) (*processes, *tab) {
	t.Helper()
	if testing.Short() {
		t.Skip("this test needs a browser")
	}
	t.Parallel()
	c := startProcesses(t, n)
	for _, key := range blocked {
		var claim struct{ Fence uint64 }
		if err := json.Unmarshal([]byte(c.call(0, "POST", "/v1/keys/"+key+"/claim", `{}`).body), &claim); err != nil {
			t.Fatal(err)
		}
		if a := c.call(0, "POST", "/v1/keys/"+key+"/fail", fmt.Sprintf(`{"fence":%d}`, claim.Fence)); a.status != http.StatusOK {
			t.Fatal(a)
		}
	}
	b := browse(t, "http://"+c.nodes[0].HTTP+"/ui/")
	b.await(fmt.Sprintf(`last !== undefined && at("blocked").children.length === %d`, min(len(blocked), 4)))
	return c, b
}

// holdCalls delays the responses to the page's calls whose URL has this text, until the script release() runs.
func (b *tab) holdCalls(text string) {
	b.t.Helper()
	b.eval(`{
		const reach = fetch, { promise, resolve } = Promise.withResolvers();
		window.release = resolve;
		window.fetch = async (url, options) => {
			const response = await reach(url, options);
			if (url.includes("` + text + `")) await promise;
			return response;
		};
	}`)
}

func (b *tab) find(text, namespace string) {
	b.t.Helper()
	b.eval(fmt.Sprintf(`at("key").value = %q, at("namespace").value = %q`, text, namespace))
	b.press("Find")
}

func TestThePageShowsALateResultForItsOwnKey(t *testing.T) {
	c, b := startForPage(t, 1, "order-7", "order-8")
	b.holdCalls("order-7/resolve")
	b.press("Allow a retry")
	b.press("It had no effect: allow a retry")
	b.await(`at("sent").checkVisibility() && !at("settle").innerText.includes("Cancel") && /order-7.*Waiting/.test(at("calls").textContent)`)
	b.looksRight("sent")
	b.press("Close")
	b.await(`at("blocked").children.length === 1`)
	b.press("Allow a retry")
	b.eval(`release()`)
	b.await(`at("calls").textContent === "Allow a retry for the key order-7 in default: The next retry runs."`)
	b.await(`at("settle").open && at("subject").textContent.includes("order-8") && !at("confirm").disabled && at("sent").hidden && at("cancel").textContent === "Cancel"`)
	if a := c.call(0, "POST", "/v1/keys/order-8/claim", `{}`); !strings.Contains(a.body, "outcome-unknown") {
		t.Errorf("the other key is no longer blocked: %v", a)
	}

	b.eval(`void (window.fetch = () => Promise.reject(new Error("lost")))`)
	b.press("It had no effect: allow a retry")
	b.await(`at("refusal").textContent.includes("may still take effect") && /order-8.*may still take effect/.test(at("calls").firstChild.textContent)`)
}

func TestThePageKeepsTheFocusWhenACardChanges(t *testing.T) {
	_, b := startForPage(t, 1, "order-7", "order-8")
	b.eval(`window.before = at("blocked").lastChild.querySelector(".again"), before.focus(), last.at -= 6e5, show()`) // 10 minutes later
	b.await(`!before.isConnected && document.activeElement === at("blocked").lastChild.querySelector(".again")`)
	b.eval(`blocked.body.keys.pop(), show()`)
	b.await(`document.activeElement === document.body`) // never the button of another key
}

func TestThePageResolvesKeysThatAreDots(t *testing.T) {
	c, b := startForPage(t, 1, "%2E", "%2E%2E")
	for left := 1; left >= 0; left-- {
		b.press("Allow a retry")
		b.press("It had no effect: allow a retry")
		b.await(fmt.Sprintf(`at("blocked").children.length === %d && !at("settle").open`, left))
	}
	for _, key := range []string{"%2E", "%2E%2E"} {
		if a := c.call(0, "POST", "/v1/keys/"+key+"/claim", `{}`); a.status != http.StatusCreated {
			t.Errorf("%s: %v", key, a)
		}
	}
	b.looksRight("resolved")
}

func TestThePageListsAllBlockedKeys(t *testing.T) {
	var keys []string
	for i := range 105 {
		keys = append(keys, fmt.Sprint("order-", i))
	}
	_, b := startForPage(t, 1, keys...)
	for range 6 {
		b.press("Show more")
	}
	b.await(`new Set([...at("blocked").children].map(e => e.dataset.of)).size === 105 && at("show-more").hidden`)
}

func TestThePageShowsOnlyTheLatestSearch(t *testing.T) {
	c, b := startForPage(t, 1, "order-7", "order-8")
	b.find("order-7", "")
	b.await(`at("found").textContent.includes("order-7")`)
	b.holdCalls("key=order-8")
	b.eval(`at("key").value = "order-8", void search().then(() => window.ended = true)`)
	b.await(`at("found").textContent === "" && at("verdict").textContent === "Searching…"`)
	operation := strings.Trim(b.eval(`blocked.body.keys[0].hash + "…"`), `"`)
	for _, namespace := range []string{"", "default"} {
		b.find(operation, namespace)
		b.await(`at("found").textContent.includes("order-7")`)
	}
	b.eval(`release()`)
	b.await(`ended && at("found").textContent.includes("order-7")`)
	b.find(operation, "other")
	b.await(`at("verdict").textContent.startsWith("No record of this idempotency key in other.")`)
	b.find("order…", "")
	b.await(`at("verdict").textContent.includes("is no idempotency key")`)

	c.must("key", "resolve", "order-7", "--status", "201", "--body", "charged")
	c.must("key", "erase", "order-7")
	b.find("order-7", "")
	b.await(`/Expires in2[34] h.*ResponseErased/.test(at("found").textContent)`)
}

func TestThePageForgetsKeysWithTheToken(t *testing.T) {
	if testing.Short() {
		t.Skip("this test needs a browser")
	}
	t.Parallel()
	c := startTokenCluster(t, binary)
	token := strings.TrimSpace(c.onced(0, "token", "create", "alice", "--role", "operator"))
	c.onced(0, "resource", "create", "sign-up-9", "--data", `"Private"`)
	b := browse(t, "https://"+c.nodes[0].HTTP+"/ui/")
	b.await(`!at("login").hidden`)
	b.eval(`at("token").value = "` + token + ` "; at("login").requestSubmit()`) // as it is often pasted
	b.find("sign-up-9", "")
	b.await(`at("found").textContent.includes("Private")`)
	c.onced(0, "token", "revoke", "alice")
	b.await(`!at("login").hidden && !at("seen").textContent.includes("Private")`)
}

func TestThePageShowsHowLongAQuorumWasPaused(t *testing.T) {
	c, b := startForPage(t, 3)
	eventually.True(t, "n3 to lead", func() bool {
		c.call(0, "POST", "/v1/cluster/transfer", `{"to":"n3"}`)
		return b.eval(`changes()[0]?.leader === "n3"`) == "true"
	})
	eventually.True(t, "n2 to hear n3", func() bool {
		return strings.Contains(c.call(1, "GET", "/v1/cluster/leader", "").body, `"changes":[{"leader":"n3"`)
	})
	b.eval(`window.term = changes()[0].term`)
	c.signal(2, syscall.SIGSTOP)
	c.signal(1, syscall.SIGSTOP)
	time.Sleep(3 * time.Second) // the outage
	c.signal(1, syscall.SIGCONT)
	b.await(`changes()[0].leader && changes().some(c => c.term > term && Date.parse(c.at) - Date.parse(c.lost) >= 3000 && at("changes").textContent.includes(describeChange(c)))`)
	c.signal(2, syscall.SIGCONT)
}
