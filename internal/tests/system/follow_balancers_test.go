package system

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/process"
)

// awaitFollowing waits until the cluster's feature level lets a node be followed.
func awaitFollowing(t *testing.T, node string) {
	t.Helper()
	eventually.True(t, "the feature level for followers", func() bool {
		status, _, err := plainClient{addr: node}.send("POST /create", `{"idempotencyKey":"first","data":1,"expires_in":"1h"}`)
		return err == nil && status == http.StatusCreated
	})
}

// idsOn returns the ids on a page of GET /resources.
func idsOn(t *testing.T, body string) (ids []string) {
	t.Helper()
	var page struct{ Resources []struct{ ID string } }
	if err := json.Unmarshal([]byte(body), &page); err != nil {
		t.Errorf("%.300s: %v", body, err)
	}
	for _, r := range page.Resources {
		ids = append(ids, r.ID)
	}
	return ids
}

// impatientNginx runs nginx with 0.2 s as the timeout of the calls that do not wait.
func impatientNginx(t *testing.T, listen, node string) {
	t.Helper()
	installed(t, "nginx", "nginx-light")
	file := nodesConf(t, listen, []string{node, node, node}, "proxy_read_timeout 4s", "proxy_read_timeout 200ms")
	startServer(t, nginxWith(t, file), &process.Log{}, listen)
}

// The list waits for 2 s. With the timeout for other calls, which is 0.2 s here, each try would fail. That is also
// longer than the second after which a partitioned node gives up.
func TestALoadBalancerLetsAFollowerWait(t *testing.T) {
	t.Parallel()
	for name, balance := range map[string]func(t *testing.T, listen, node string){
		"HAProxy": func(t *testing.T, listen, node string) {
			startHAProxyForNode(t, listen, node, "server 12s", "server 200ms")
		},
		"nginx": impatientNginx,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			node, c := startProcesses(t, 1).nodes[0].HTTP, plainClient{addr: freeAddr(t)}
			awaitFollowing(t, node)
			balance(t, c.addr, node)
			cursor := idsOn(t, plainClient{addr: node}.expect(t, 200, "GET /resources", ""))[0]
			began := time.Now()
			ids := idsOn(t, c.expect(t, 200, "GET /resources?after="+cursor, "", "Prefer", "wait=2"))
			if took := time.Since(began); len(ids) > 0 || took < 2*time.Second {
				t.Errorf("got %v after %v, want an empty page after 2 s", ids, took)
			}
		})
	}
}

// The stand-in for the nodes refuses each try until nginx's last round, and then lets the list wait.
func TestNginxLetsAFollowerWaitInItsLastRound(t *testing.T) {
	t.Parallel()
	var waits atomic.Int64
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get(protocol.FailoverHeader) == protocol.FailoverNginxNodes {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		waits.Add(1)
		time.Sleep(time.Second)
	}))
	t.Cleanup(node.Close)
	c := plainClient{addr: freeAddr(t)}
	impatientNginx(t, c.addr, node.Listener.Addr().String())
	c.expect(t, 200, "GET /resources", "", "Prefer", "wait=1")
	if waits.Load() != 1 {
		t.Errorf("the list has waited at %d nodes, want 1", waits.Load())
	}
}

// There are two followers for each node. They may get 503, but no other error.
func TestALoadBalancerTakesFollowersPastNodesThatDieOrStop(t *testing.T) {
	eachNodeBalancer(t, func(t *testing.T, balance nodeBalancer) {
		const resources = 4 // that of awaitFollowing, and one for each step
		nodes := startProcesses(t, 3)
		var addrs []string
		for _, node := range nodes.nodes {
			awaitFollowing(t, node.HTTP)
			addrs = append(addrs, node.HTTP)
		}
		c := plainClient{addr: balance(t, addrs, "")}
		seen := make([][]string, 6) // by each follower
		var received atomic.Int64
		var following sync.WaitGroup
		defer following.Wait()
		for i := range seen {
			following.Go(func() {
				for cursor := ""; len(seen[i]) < resources && !t.Failed(); {
					status, body, err := c.send("GET /resources?limit=1&after="+cursor, "", "Prefer", "wait=5")
					if err != nil || status != http.StatusOK && status != http.StatusServiceUnavailable {
						t.Errorf("a follower got %d %.300s, error %v", status, body, err)
					} else if status == http.StatusOK {
						for _, cursor = range idsOn(t, body) {
							seen[i] = append(seen[i], cursor)
							received.Add(1)
						}
					}
				}
			})
		}
		awaitAll := func(n int) {
			eventually.True(t, "the followers", func() bool { return received.Load() >= int64(n*len(seen)) || t.Failed() })
		}
		awaitAll(1)
		for i, step := range []func(){
			func() { nodes.kill(0) },
			func() { nodes.start(0); nodes.awaitReady() },
			func() { nodes.terminate(1) },
		} {
			step()
			nodes.mustCreate(2, fmt.Sprint("k", i), "{}")
			awaitAll(2 + i)
		}
		following.Wait()
		want := idsOn(t, c.expect(t, 200, "GET /resources", ""))
		for _, got := range seen {
			if !slices.Equal(got, want) {
				t.Errorf("a follower got %v, want %v", got, want)
			}
		}
	})
}
