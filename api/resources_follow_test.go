package api

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/inprocess"
	"github.com/onced/onced/internal/tests/virtual"
)

// serveCluster starts real nodes, and returns them with their APIs.
func serveCluster(t *testing.T, n int) (nodes []*cluster.Node, apis []*service) {
	nodes = inprocess.Start(t, inprocess.Configs(t, n))
	for _, node := range nodes {
		apis = append(apis, newService(t, func(c *Config) { c.Cluster = node }))
	}
	return nodes, apis
}

func (s *service) follow(query string, headers ...string) <-chan *response {
	got := make(chan *response, 1)
	go func() { got <- s.send("GET", "/resources?"+query, "", append(headers, "Prefer", "wait=20")...) }()
	synctest.Wait()
	return got
}

func TestAFollowerWaitsForItsNamespaceAtEveryNode(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		nodes, apis := serveCluster(t, 3)
		cursor := apis[0].store("", "0")
		apis[0].send("DELETE", "/resources/"+cursor, "").wants(204)
		for _, s := range apis {
			page := s.follow("after=" + cursor)
			apis[1].store("?namespace=other", "1")
			time.Sleep(time.Second)
			index := nodes[0].Meta().AppliedIndex
			time.Sleep(10 * time.Second)
			if now := nodes[0].Meta().AppliedIndex; len(page) > 0 || now != index {
				t.Fatalf("%d pages have come, and the log has grown from %d to %d", len(page), index, now)
			}
			cursor = apis[1].store("", "2")
			committedAt := time.Now()
			got := (<-page).wants(200).wantsHeader("Preference-Applied", "wait=20")
			if took := time.Since(committedAt); got.body != `{"resources":[{"id":"`+cursor+`","data":2}]}` || took > 50*time.Millisecond {
				t.Errorf("after %v it gets %s", took, got.body)
			}
		}
		time.Sleep(time.Second)
		index := nodes[0].Meta().AppliedIndex
		if got := (<-apis[0].follow("after=" + cursor)).wants(200).body; got != `{"resources":[]}` || nodes[0].Meta().AppliedIndex != index {
			t.Errorf("a wait in vain ends with %s, at the entry %d after %d", got, nodes[0].Meta().AppliedIndex, index)
		}
	})
}

func TestAFollowerIsSentElsewhere(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var nodes []*cluster.Node
		var apis []*service
		for i, cfg := range inprocess.Configs(t, 3) {
			nodes = append(nodes, inprocess.Open(t, cfg))
			apis = append(apis, newService(t, func(c *Config) { c.Cluster, c.MaxWaiters = nodes[i], 1 }))
		}
		defer inprocess.Close(t, nodes[0])
		for _, node := range nodes {
			inprocess.AwaitReady(t, node)
		}
		cutOff, stopped, startedAt := apis[0].follow(""), apis[1].follow(""), time.Now()
		(<-apis[0].follow("")).wantsDetail(503, "overloaded", "--max-waiters")
		inprocess.Close(t, nodes[1])
		inprocess.Close(t, nodes[2])
		(<-stopped).wantsProblem(503, "unavailable")
		(<-cutOff).wantsProblem(503, "unavailable")
		if took := time.Since(startedAt); took > 10*time.Second {
			t.Errorf("that took %v", took)
		}
	})
}

func TestAFollowerGetsNothingOnceItsTokenIsRevoked(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		_, apis := serveCluster(t, 1)
		s := apis[0]
		page := s.follow("", "Authorization", "Bearer "+s.send("POST", "/v1/tokens", `{"name":"shop","namespace":"shop"}`).secret(201))
		s.send("DELETE", "/v1/tokens/shop", "")
		s.store("?namespace=shop", "1")
		(<-page).wants(401)
	})
}

func TestAFollowerThatWouldMissResourcesIsRefused(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		nodes, apis := serveCluster(t, 1)
		for _, after := range []string{"null", "ff", "f1c0b526-3a57-4c0e-9b1d-3f5a8e20c4d7", fsm.IDAt(nodes[0].Now()+60_000, [6]byte{})} {
			(<-apis[0].follow("after=" + after)).wantsDetail(400, "bad-request", "after: got "+after)
		}
		(<-apis[0].follow("all_namespaces=true")).wantsDetail(400, "bad-request", "one namespace")
	})
}

func TestOfRacingReplacesOneWinsAndNoRivalGetsTheValue(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		_, apis := serveCluster(t, 3)
		const seat = `{"event":"gala","seat":7}`
		hold := apis[0].store("", seat)
		apis[0].send("POST", "/v1/unique", `{"field":"event+seat"}`).wants(202) // so the replace must name the value of the build
		time.Sleep(time.Second)
		outcomes := make([]string, 30)
		var racers sync.WaitGroup
		for i := range outcomes {
			body := fmt.Sprintf(`{"idempotencyKey":"k%d","data":%s,"replaces":%s}`, i, seat, []string{`"` + hold + `"`, "null"}[i%2])
			racers.Go(func() {
				w := httptest.NewRecorder()
				apis[i%3].handler.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/create", strings.NewReader(body)))
				outcomes[i] = w.Body.String()
			})
		}
		racers.Wait()
		all := strings.Join(outcomes, "\n")
		if strings.Count(all, `"data"`) != 1 || strings.Count(all, "resource-gone") != 14 || strings.Count(all, "duplicate-resource") != 15 {
			t.Errorf("the responses are:\n%s", all)
		}
		if got := apis[2].send("GET", "/v1/unique/event+seat/duplicates", "").wants(200).body; !strings.Contains(got, `"duplicates":[]`) {
			t.Errorf("got %s", got)
		}
	})
}
