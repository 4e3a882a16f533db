package gateway

import (
	"fmt"
	"net/http"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestAStatusSaysWhetherARetryRuns(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) {
			c.Default.NotRecorded = []int{302, 404, 418}
			c.Routes = []Route{
				{Path: "/{rest:.*}", Methods: []string{http.MethodPatch}, OnLapse: "retry"},
				{Path: "/{rest:.*}", Methods: []string{http.MethodPut}, OnLapse: "retry", NotRecorded: []int{409}, Recorded: []int{307, 404, 408, 429, 500}},
			}
		})
		for _, c := range []struct {
			method, path string
			runs         int
		}{
			{"POST", "204", 1}, {"POST", "303", 1}, {"POST", "503", 1}, {"POST", "302", 2}, {"POST", "404", 2}, {"POST", "429", 2}, {"POST", "503?after=3", 2},
			{"PATCH", "409", 1}, {"PATCH", "409?after=3", 2}, {"PATCH", "500", 2},
			// The route's settings override the gateway's.
			{"PUT", "307", 1}, {"PUT", "404", 1}, {"PUT", "418", 1}, {"PUT", "409", 2}, {"PUT", "429", 1},
		} {
			inCase(t, c.method+" "+c.path, func() {
				before := len(g.upstream.seen())
				status, _ := strconv.Atoi(c.path[:3])
				request := post("/status/"+c.path, c.method+c.path, "x")
				request.method = c.method
				one := g.send(0, request).wants(status).first()
				two := g.send(0, request).wants(status)
				if runs := len(g.upstream.seen()) - before; runs != c.runs {
					t.Errorf("it ran %d times, want %d", runs, c.runs)
				}
				if c.runs == 1 {
					two.replay().wantsBody(one.body)
					return
				}
				two.first().wantsHeader("Idempotency-TTL")
				if rec := g.record(c.method + c.path); (rec != nil) != (c.path == "500") { // after which the key may have run
					t.Errorf("the record is %v", rec)
				}
			})
		}
	})
}

// TestARequestTimeoutIsUnknown: the upstream says that it did not get the whole request in time.
func TestARequestTimeoutIsUnknown(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, nil)
		g.send(0, post("/status/408", "k", "x")).wantsProblem(504, "outcome-unknown")
		g.send(0, post("/status/408", "k", "x")).wantsProblem(409, "outcome-unknown")
		g.wantsState("k", fsm.State_UNKNOWN)
		g.upstream.wantsHits(1)
	})
}

// TestAWebhookIsHandledOnceAndNotLost has a route like that of docs/gateway/routes.md. Each delivery reduces
// the number of pending ones.
func TestAWebhookIsHandledOnceAndNotLost(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) {
			c.Routes = []Route{{Path: "/webhooks/stripe",
				Key: config.KeyRequired, KeyField: "id", Namespace: "shared", OnLapse: "retry",
				Ignore: []string{"pending_webhooks"}, NotRecorded: []int{400, 401, 403, 404, 409, 422}}}
		})
		responses := []int{500, 404, 408, 204}
		var delivered atomic.Int64
		g.replaceUpstream(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(responses[delivered.Add(1)-1])
		}))
		deliver := func(pending int) *reply {
			return g.send(0, post("/webhooks/stripe", "", fmt.Sprintf(`{"id":"evt_1","pending_webhooks":%d}`, pending), "Content-Type", "application/json"))
		}
		deliver(5).wants(500)
		deliver(4).wants(404)
		deliver(3).wantsProblem(504, "outcome-unknown")
		deliver(2).wants(204).first()
		deliver(1).wants(204).replay()
	})
}

// TestARedirectedRequestRunsWhereItIsSent: the service redirects to a path with a trailing slash,
// and the client follows with the same key. If it loses the response, it begins again at either path.
func TestARedirectedRequestRunsWhereItIsSent(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 2, nil)
		g.replaceUpstream(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/orders" {
				http.Redirect(w, r, "/orders/?a=1", http.StatusTemporaryRedirect)
				return
			}
			w.WriteHeader(http.StatusCreated)
		}))
		g.send(0, post("/orders?a=1", "k", "x")).wants(307).wantsHeader("Location", "/orders/?a=1")
		g.send(0, post("/orders/?a=1", "k", "x")).wants(201).first()
		for i := range g.gateways {
			g.send(i, post("/orders/?a=1", "k", "x")).wants(201).replay()
			g.send(i, post("/orders?a=1", "k", "x")).wants(201).replay()
			g.send(i, post("/orders?a=2", "k", "x")).wantsProblem(422, "key-reused")
			g.send(i, post("/order?a=1", "k", "x")).wantsProblem(422, "key-reused")
		}
	})
}

// TestWhatTheServiceSaysOfItsResponseIsNotChanged compares the responses to a request without a key, a
// first run and its replay.
func TestWhatTheServiceSaysOfItsResponseIsNotChanged(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, nil)
		said := map[string]string{
			"X-Content-Type-Options": "nosniff", "Content-Security-Policy": "default-src 'none'", "Content-Disposition": "attachment",
			"X-Frame-Options": "DENY", "Referrer-Policy": "no-referrer",
		}
		g.replaceUpstream(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header()["Content-Type"] = nil
			w.Header().Set("Preference-Applied", "return=minimal")
			for name, value := range said {
				w.Header().Set(name, value)
			}
			fmt.Fprint(w, "<html><script>")
		}))
		said["Content-Type"] = ""
		for i, key := range []string{"", "k", "k"} {
			a := g.send(0, post("/page", key, "x", "Prefer", "return=minimal, wait=5")).wants(200)
			for name, value := range said {
				if got := a.header.Get(name); got != value {
					t.Errorf("response %d: %s is %q, want %q", i, name, got, value)
				}
			}
			a.wantsHeader("Preference-Applied", [][]string{{"return=minimal"}, {"wait=5", "return=minimal"}, {"return=minimal", "wait=5"}}[i]...)
		}
	})
}

func TestAReplayedRefusalHasWhatExplainsIt(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) { c.Default.Recorded = []int{401} })
		g.replaceUpstream(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("WWW-Authenticate", `Bearer realm="shop"`)
			w.Header().Set("Allow", "GET, HEAD")
			status, _ := strconv.Atoi(r.URL.Path[1:])
			w.WriteHeader(status)
		}))
		for _, status := range []int{401, 405} {
			request := post(fmt.Sprint("/", status), fmt.Sprint(status), "")
			g.send(0, request).wants(status).first()
			g.send(0, request).wants(status).replay().wantsHeader("WWW-Authenticate", `Bearer realm="shop"`).wantsHeader("Allow", "GET, HEAD")
		}
	})
}
