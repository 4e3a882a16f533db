package gateway

import (
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/virtual"
)

// obedient starts a service that responds with the status in the request's header Status, and with
// each header of the request that begins with Say-.
func obedient(t *testing.T) func(*Config) {
	server := virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for name, values := range r.Header {
			if said, ok := strings.CutPrefix(name, "Say-"); ok {
				w.Header()[said] = values
			}
		}
		status, _ := strconv.Atoi(r.Header.Get("Status"))
		w.WriteHeader(status)
	}))
	at, _ := url.Parse(server.URL)
	return func(c *Config) { c.Upstreams = []*url.URL{at} }
}

func TestAResponseThatSaysTryAgainIsNotFinal(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := obedient(t)
		g := startRig(t, 1, func(c *Config) {
			service(c)
			c.Routes = []Route{
				{Path: "/retry", OnLapse: "retry"},
				{Path: "/recorded", Recorded: []int{401}},
			}
		})
		for i, c := range []struct {
			path      string
			responses []string // status, and Onced-Outcome
			want      string   // the record in the end
		}{
			{"/charges", []string{"401"}, "ABSENT"},
			{"/recorded", []string{"401"}, "COMPLETED"},
			{"/recorded", []string{"401 none"}, "ABSENT"},
			{"/charges", []string{"200 none"}, "ABSENT"},
			{"/charges", []string{"201 pending"}, "UNKNOWN"},
			{"/charges", []string{"202 pendng"}, "UNKNOWN"},
			{"/charges", []string{"429 pendng"}, "UNKNOWN"},
			{"/charges", []string{"201 "}, "COMPLETED"},
			{"/charges", []string{"409"}, "COMPLETED"},
			{"/retry", []string{"409"}, "COMPLETED"},
			{"/retry", []string{"500 none"}, "ABSENT"},
			{"/retry", []string{"500"}, "UNKNOWN marked"},
			{"/retry", []string{"500", "401", "200 none", "429"}, "UNKNOWN marked"},
			{"/retry", []string{"408", "409", "409"}, "UNKNOWN marked"},
			{"/retry", []string{"500", "409", "201"}, "COMPLETED marked"},
		} {
			key := fmt.Sprint("k", i)
			for _, response := range c.responses {
				status, outcome, said := strings.Cut(response, " ")
				request := post(c.path, key, "x", "Status", status)
				if said {
					request.header.Set("Say-Onced-Outcome", outcome)
				}
				if status == "408" || strings.HasPrefix(outcome, "pend") {
					status = "504"
				}
				if got := g.send(0, request).first().wantsHeader("Onced-Outcome"); strconv.Itoa(got.status) != status {
					t.Errorf("%s %q: the client got %d", c.path, c.responses, got.status)
				}
			}
			rec := g.record(key)
			got := rec.GetState().String()
			if rec.GetMaybeRan() {
				got += " marked"
			}
			if got != c.want {
				t.Errorf("%s %q: the record is %s, want %s", c.path, c.responses, got, c.want)
			}
		}
		g.send(0, post("/charges", "", "x", "Status", "200", "Say-Onced-Outcome", "none")).wants(200).wantsHeader("Onced-Outcome")
		g.send(0, post("/retry", "webhook", "delivery 1", "Status", "500")).wants(500)
		g.send(0, post("/retry", "webhook", "delivery 2", "Status", "200")).wants(200).first()
	})
}

func TestAReplayHasTheHeadersOfTheServiceAndItsProtocols(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, obedient(t))
		kept := []string{"X-Receipt", "Grpc-Status", "Connect-Content-Encoding", "Trailer-Cost", "HX-Redirect", "X-Inertia", "X-Inertia-Location", "Operation-Location"}
		for _, key := range []string{"k1", "k2"} {
			c := post("/charges", key, "x", "Status", "200", "Prefer", "wait=5", "Say-Preference-Applied", "return=minimal", "Say-Server", "shop")
			for _, name := range kept {
				c.header.Set("Say-"+name, "v")
			}
			g.send(0, c).wants(200).wantsHeader("Preference-Applied", "wait=5", "return=minimal")
			replay := g.send(0, c).wants(200).replay().wantsHeader("Preference-Applied", "return=minimal", "wait=5").wantsHeader("Server")
			for _, name := range kept {
				replay.wantsHeader(name, "v")
			}
		}
	})
}

func TestAListedPageReadsEveryRecordedResponse(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		const page, other, allow = "https://shop.example", "https://www.shop.example", "Access-Control-Allow-Origin"
		service := obedient(t)
		g := startRig(t, 1, func(c *Config) { service(c); c.Default.CORSOrigins = []string{page, other} })
		from := func(origin, key, status string) call {
			return post("/charges", key, "x", "Origin", origin, "Status", status, "Say-"+allow, origin)
		}
		g.send(0, from(page, "k", "201")).wants(201).wantsHeader(allow, page)
		g.send(0, from(other, "k", "201")).wants(201).replay().wantsHeader(allow, other)
		g.send(0, from("https://evil.example", "k", "201")).wants(201).replay().wantsHeader(allow)

		g.send(0, from(page, "lost", "408")).wants(504)
		resolve := &fsm.Command{Kind: fsm.Kind_RESOLVE, Namespace: protocol.DefaultNamespace, Key: "lost", Fence: g.record("lost").Fence, Response: fsm.NewResponse(201, nil, nil)}
		if _, err := g.nodes[0].Propose(t.Context(), resolve); err != nil {
			t.Fatal(err)
		}
		g.send(0, from(page, "lost", "408")).wants(201).replay().wantsHeader(allow, page).wantsHeader("Vary", "Origin")
	})
}
