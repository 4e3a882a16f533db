package system

import (
	"net/http"
	"strings"
	"sync"
	"testing"

	onced "github.com/onced/onced/client"
)

// A link through a load balancer would take all creates to one node, past its health checks and retries.
func TestALoadBalancerSeesEachCreateOfTheGoLibrary(t *testing.T) {
	eachNodeBalancer(t, testEachCreateIsSeen)
}

func testEachCreateIsSeen(t *testing.T, balance nodeBalancer) {
	nodes := startProcesses(t, 1)
	addr := nodes.nodes[0].HTTP
	front := balance(t, []string{addr, addr, addr}, "")
	c, err := onced.New(onced.Config{Nodes: []string{front}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.CloseIdleConnections()
	var all sync.WaitGroup
	for range 8 {
		all.Go(func() {
			for i := range 10 {
				if _, err := c.CreateResource(t.Context(), i, onced.CreateOptions{}); err != nil {
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
	if _, metrics, err := nodes.get(0, "/metrics"); err != nil || strings.Contains(string(metrics), `method="GET",route="/create"`) {
		t.Errorf("the node was asked for a link, or has no metrics: %v", err)
	}

	upgrade := http.Header{"Connection": {"Upgrade"}, "Upgrade": {"onced-link/1"}}
	for _, tc := range []struct {
		addr   string
		header http.Header
		status int
		allow  string
	}{{addr, upgrade, 101, ""}, {front, upgrade, 405, "POST"}, {addr, http.Header{}, 405, "POST"}} {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+tc.addr+"/create", nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Header = tc.header
		res, err := client.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		if res.Body.Close(); res.StatusCode != tc.status || res.Header.Get("Allow") != tc.allow {
			t.Errorf("%+v: %s, %v", tc, res.Status, res.Header)
		}
	}
}
