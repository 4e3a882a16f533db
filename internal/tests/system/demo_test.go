package system

import (
	"bufio"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

// startDemo starts `scripts/cluster demo` without a terminal. It returns the address of its page, and
// what the demo prints after that.
func startDemo(t *testing.T, env ...string) (demo *exec.Cmd, said *bufio.Scanner, page string) {
	t.Helper()
	demo = exec.Command("../../../scripts/cluster", "demo", "--for", "10m")
	demo.Env = append(os.Environ(), env...)
	demo.Stderr = os.Stderr
	out, err := demo.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := demo.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = demo.Process.Kill() })
	said = bufio.NewScanner(out)
	for page == "" && said.Scan() {
		page = regexp.MustCompile(`http://\S+`).FindString(said.Text())
	}
	if page == "" {
		t.Fatalf("the demo names no page: %v", said.Err())
	}
	return demo, said, page
}

// TestTheReadmeShowsAFailover takes the pictures of README.md, for scripts/picture.
func TestTheReadmeShowsAFailover(t *testing.T) {
	dir := os.Getenv("PICTURES")
	if dir == "" {
		t.Skip("only scripts/picture needs new pictures")
	}
	demo, said, page := startDemo(t)
	b := browse(t, page)
	for _, bars := range []int{60, 120} { // a full minute, which is longer than one wait may be
		b.await(fmt.Sprintf(`view?.rows.every(r => r.bars.length > %d)`, bars))
	}
	b.eval(`at("kill").click()`)
	b.await(`view.events.length === 2 && view.events[1].at < view.now - 12000`) // the marks are well inside the chart
	for _, scheme := range []string{"light", "dark"} {
		b.resize(1040, 2, scheme)
		b.await(`document.getAnimations().length === 0`)
		b.capture(filepath.Join(dir, "failover-"+scheme+".webp"), map[string]any{
			"format": "webp", "quality": 90, "clip": map[string]int{"width": 1040, "height": 690, "x": 0, "y": 0, "scale": 1},
		})
	}
	_ = demo.Process.Signal(os.Interrupt)
	for said.Scan() {
		t.Log(said.Text())
	}
}

// TestTheDemoInTheBrowser kills the service and the leader by the buttons of the demo's page, and then ends the demo as a closed terminal
// does. TestTheReadmeCanBePasted runs the demo without a browser.
func TestTheDemoInTheBrowser(t *testing.T) {
	if testing.Short() {
		t.Skip("this test needs a browser")
	}
	t.Parallel()
	dir := t.TempDir()
	demo, said, page := startDemo(t, "TMPDIR="+dir)
	for _, other := range []struct{ host, origin string }{
		{"", ""}, {"", "http://shop.example"}, {"", "null"}, {"shop.example", "http://shop.example"}, {"127.0.0.1:1", page},
	} {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, page+"/kill", nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Host = other.host
		if other.origin != "" {
			r.Header.Set("Origin", other.origin)
		}
		a, err := client.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		a.Body.Close()
		if a.StatusCode != http.StatusForbidden {
			t.Errorf("a page of another origin, %q, may press the button of %q: %s", other.origin, other.host, a.Status)
		}
	}

	b := browse(t, page)
	b.await(`at("headline").textContent.includes("Nobody is charged twice") && !at("kill").disabled && at("restart").disabled`)
	b.looksRight("demo-before")
	b.await(`at("ui").href.endsWith("/ui/") && !at("service").disabled`)
	b.eval(`at("service").click()`)
	b.await(`/^The service was killed. onced found (\d+) of \1 lost responses\.$/.test(at("headline").textContent) && !at("service").disabled`)
	b.looksRight("demo-crash")
	b.eval(`at("kill").click()`)
	b.await(`/^n. was killed. n. took over in \d+\.\d\d s\.$/.test(at("headline").textContent)`)
	b.await(`document.querySelectorAll("#nodes .killed").length === 1 && document.querySelectorAll("#nodes .leader").length === 1`)
	b.looksRight("demo-failover")
	b.eval(`at("kill").click()`)
	b.await(`at("detail").textContent === "Restart the nodes."`)
	b.reload()
	b.await(`at("detail").textContent === "Restart the nodes." && getComputedStyle(at("ring")).display === "none"`)
	b.looksRight("demo-no-leader")
	b.eval(`at("restart").click()`)
	b.await(`at("events").textContent.includes("is back")`)
	b.await(`[...document.querySelectorAll(".twice")].map(e => e.className).join() === "twice good,twice bad"`)

	if err := demo.Process.Signal(syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	var last string
	for said.Scan() {
		last = said.Text()
	}
	if err := demo.Wait(); err != nil || !strings.Contains(last, "0 lost, 0 charged twice") {
		t.Errorf("%v: %s", err, last)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("it left %v, %v", left, err)
	}
	b.await(`at("state").textContent.includes("the demo has ended")`)
	if c, err := client.Get(page); err == nil {
		c.Body.Close()
		t.Error(fmt.Sprint("its port is still open: ", c.Status))
	}
}
