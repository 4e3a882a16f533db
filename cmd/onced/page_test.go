package main

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
)

// unreadable returns texts of the page with a contrast below 4.5:1 (WCAG 2, level AA).
const unreadable = `(() => {
  const parts = color => color.match(/[\d.]+/g).map(Number);
  const luminance = color => {
    const [r, g, b] = parts(color).map(v => v / 255 <= 0.04045 ? v / 255 / 12.92 : ((v / 255 + 0.055) / 1.055) ** 2.4);
    return 0.2126 * r + 0.7152 * g + 0.0722 * b;
  };
  const behind = e => !e ? "rgb(255, 255, 255)" : parts(getComputedStyle(e).backgroundColor)[3] === 0 ? behind(e.parentElement) : getComputedStyle(e).backgroundColor;
  const found = [], texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  let seen = 0;
  while (texts.nextNode()) {
    const e = texts.currentNode.parentElement;
    if (!texts.currentNode.data.trim() || !e.checkVisibility()) continue;
    const [light, dark] = [luminance(getComputedStyle(e).color), luminance(behind(e))].sort((a, b) => b - a);
    const contrast = (light + 0.05) / (dark + 0.05);
    seen++;
    if (contrast < 4.5) found.push(texts.currentNode.data + " " + contrast.toFixed(1));
  }
  return seen ? found : ["there is no text"];
})()`

// looksRight checks the page on a phone and on a desktop, in light and dark mode.
func (b *tab) looksRight(name string) {
	b.t.Helper()
	for _, width := range []int{1200, 360} {
		for _, scheme := range []string{"light", "dark"} {
			b.resize(width, 1, scheme)
			if texts := b.eval(unreadable); texts != "[]" {
				b.t.Errorf("%s, %s: these texts have too little contrast: %s", name, scheme, texts)
			}
			b.shoot(fmt.Sprintf("%s-%d-%s", name, width, scheme))
		}
		if hidden := b.eval(`document.scrollingElement.scrollWidth - document.scrollingElement.clientWidth`); hidden != "0" {
			b.t.Errorf("%s: on a screen %d wide one has to scroll sideways by %s", name, width, hidden)
		}
	}
}

// press clicks a button of the page by its text.
func (b *tab) press(text string) {
	b.t.Helper()
	if got := b.eval(`[...document.querySelectorAll("button")].find(e => e.checkVisibility() && !e.disabled && e.textContent === "` + text + `").click()`); got != "null" {
		b.t.Fatalf("press %q: %s", text, got)
	}
}

// TestThePageSettlesKeysAndSaysWhatIsWrong: the service of a gateway gives no answer to two
// requests, and then nodes die.
func TestThePageSettlesKeysAndSaysWhatIsWrong(t *testing.T) {
	if testing.Short() {
		t.Skip("this test needs a browser")
	}
	t.Parallel()
	var works atomic.Bool
	c := newProcesses(t, 3, "--upstream", serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !works.Load() {
			panic(http.ErrAbortHandler)
		}
		fmt.Fprint(w, "charged by a retry")
	})))
	for i, p := range c.nodes {
		p.flags = []string{"--gateway-addr", freeAddr(t)}
		c.start(i)
	}
	c.awaitReady()
	charge := func(key string, authorization ...string) string {
		t.Helper()
		r, err := http.NewRequestWithContext(t.Context(), "POST", "http://"+c.nodes[0].flags[1]+"/charges?card=secret", strings.NewReader("amount=5"))
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Idempotency-Key", key)
		r.Header["Authorization"] = authorization
		a, err := client.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer a.Body.Close()
		body, err := io.ReadAll(a.Body)
		if err != nil {
			t.Fatal(err)
		}
		return fmt.Sprint(a.StatusCode, " ", string(body))
	}
	for _, key := range []string{"order-7", "order-8"} {
		if got := charge(key); !strings.HasPrefix(got, "504") || !strings.Contains(got, "outcome-unknown") {
			t.Fatal(got)
		}
	}
	works.Store(true)

	b := browse(t, "http://"+c.nodes[0].http+"/ui/")
	b.await(`at("now") !== null`)
	b.call("Page.enable", nil, nil)
	// Like a browser that blocks cookies, which refuses storage too.
	b.call("Page.addScriptToEvaluateOnNewDocument", map[string]any{"source": `Object.defineProperty(window, "sessionStorage", {get() { throw new DOMException("refused", "SecurityError"); }})`}, nil)
	b.reload()
	b.await(`at("blocked").children.length === 2 && at("banners").textContent.includes("2 keys need a decision")`)
	b.await(`at("blocked").textContent.includes("POST /charges") && !at("blocked").textContent.includes("secret")`)
	b.looksRight("keys")

	b.press("It was done")
	b.await(`at("consequence").textContent.includes("status 201, no Content-Type, and an empty body")`)
	b.eval(`void (window.confirm = question => { window.asked = question; return false; })`)
	b.press("Record this answer")
	b.await(`asked.includes("without a body") && at("settle").open && !at("confirm").disabled`)
	b.eval(`at("body").value = "charged by hand"`)
	b.press("Record this answer")
	b.await(`at("refusal").textContent.includes("not JSON") && at("settle").open && !at("confirm").disabled`)
	b.looksRight("done")
	b.eval(`at("type").value = "text/plain", at("type").dispatchEvent(new Event("input", {bubbles: true}))`)
	b.await(`at("consequence").textContent.includes("status 201, text/plain, and the body above") && !at("refusal").textContent`)
	b.press("Record this answer")
	b.await(`at("blocked").children.length === 1 && !at("settle").open`)
	if got := charge("order-7"); got != "201 charged by hand" {
		t.Errorf("the settled request is answered %s", got)
	}
	b.press("It was done")
	if body := b.eval(`at("body").value`); body != `""` {
		t.Errorf("the form for the next key has the answer of the last one: %s", body)
	}
	b.press("Cancel")
	b.press("It was not: let the next retry run")
	b.press("Let the next retry run")
	b.await(`at("decide").hidden && !at("banners").children.length`)
	if got := charge("order-8"); got != "200 charged by a retry" {
		t.Errorf("the next retry is answered %s", got)
	}

	c.mustCreate(1, "sign-up-9", `{"name":"Alice"}`)
	b.eval(`at("key").value = "sign-up-9"`)
	b.press("Find")
	b.await(`at("found").textContent.includes("Alice")`)
	charge("order-7", "Bearer another")
	b.eval(`at("key").value = "order-7"`)
	b.press("Find")
	b.await(`at("found").children.length === 2 && at("found").textContent.includes("charged by hand") && at("found").textContent.includes("charged by a retry")`)

	for _, key := range []string{"first", "second"} {
		c.call(0, "POST", "/v1/keys/"+key+"/claim", `{"same":"order 9"}`)
	}
	for key, want := range map[string]string{"first": "same latersecond, operation ", "second": "same asfirst, operation "} {
		b.eval(`at("key").value = "` + key + `"`)
		b.press("Find")
		b.await(`at("found").textContent.includes("` + want + `")`)
	}

	b.eval(`void (window.reach = fetch, window.fetch = async () => new Response("", {status: 502}))`) // like the answer of a proxy
	b.await(`at("seen").className === "stale"`)
	b.eval(`void (window.fetch = reach)`)
	b.await(`at("seen").className === ""`)

	b.await(`[":8001", "0.0.0.0:8001", "[::]:8001"].every(http_addr => reached({http_addr, raft_addr: "onced-1.onced-peers:7001"}) === "onced-1.onced-peers:8001")`)
	b.await(`reached({http_addr: ":8001", raft_addr: ":7001"}) === "" && reached({http_addr: "[::1]:8001", raft_addr: "n1:7001"}) === "[::1]:8001"`)

	b.await(`/^\d+ new keys? and \d+ replays? a second$/.test(at("work").textContent)`)
	c.eventually("n3 to lead", func() bool {
		c.call(0, "POST", "/v1/cluster/transfer", `{"to":"n3"}`)
		return b.eval(`at("now").textContent === "n3 leads" && changes()[0].leader === "n3"`) == "true"
	})
	c.kill(2)
	b.await(`/^n3 was lost at \d\d:\d\d:\d\d\. n[12] became leader \d+\.\d\d s later\.$/.test(at("changes").firstChild.textContent)`)
	b.await(`at("banners").textContent.includes("n3 is not healthy") && at("nodes").firstChild.textContent.startsWith("n3")`)
	b.looksRight("missing")
	c.kill(1)
	b.await(`!at("nodes").querySelector(".leader") && at("banners").textContent.includes("No leader since") && at("cluster").textContent.startsWith("leadernone")`)
	b.looksRight("leaderless")
	c.kill(0)
	b.await(`at("banners").textContent.includes("This node has not answered since") && at("seen").className === "stale"`)
	b.await(`document.querySelector("#banners a").href === "http://` + c.nodes[1].http + `/ui/"`)
	b.looksRight("silent")
}
