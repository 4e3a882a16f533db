package system

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	onced "github.com/onced/onced/client"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/eventually"
)

// batchOf returns n creates, whose keys begin with prefix, and whose data has size bytes.
func batchOf(prefix string, n, size int) string {
	var lines strings.Builder
	for i := range n {
		lines.WriteString(createOf(fmt.Sprint(prefix, "-", i), size) + "\n")
	}
	return lines.String()
}

// stored sends a batch once. It returns the body of each 201 by its index, also if the response breaks off.
func (c plainClient) stored(t *testing.T, batch string) map[int]string {
	t.Helper()
	status, text, _ := c.send("POST /create/batch", batch, "Content-Type", "application/jsonl")
	if status != 0 && status != http.StatusOK && status < 502 {
		t.Errorf("a batch got %d %.300s", status, text)
	}
	bodies := map[int]string{}
	for line := range strings.Lines(text) {
		var result protocol.BatchResult
		if status != http.StatusOK || json.Unmarshal([]byte(line), &result) != nil {
			break
		}
		if result.Status == http.StatusCreated {
			bodies[result.Index] = result.Body
		} else if result.Status != http.StatusServiceUnavailable {
			t.Errorf("a create got %.300s", line)
		}
	}
	return bodies
}

// The smaller batches fit into HAProxy's buffer, and the larger ones do not.
func TestALoadBalancerCarriesBatchesWhileTheLeaderIsKilled(t *testing.T) {
	eachNodeBalancer(t, func(t *testing.T, balance nodeBalancer) {
		const lines = 20
		nodes := startProcesses(t, 3)
		c := plainClient{addr: balance(t, []string{nodes.nodes[0].HTTP, nodes.nodes[1].HTTP, nodes.nodes[2].HTTP}, "")}
		var stop atomic.Bool
		var sending sync.WaitGroup
		defer sending.Wait()
		defer stop.Store(true)
		var completed [2]atomic.Int64
		for sender, size := range []int{10, 5000} {
			sending.Go(func() {
				for !stop.Load() {
					batch := batchOf(fmt.Sprint(sender, "-", completed[sender].Load()), lines, size)
					first := map[int]string{}
					for complete := 0; complete < 2 && !stop.Load(); { // the second complete response has only replays
						bodies := c.stored(t, batch)
						for i, body := range bodies {
							if earlier, ok := first[i]; ok && earlier != body {
								t.Errorf("one key has created %.60s and %.60s", earlier, body)
							}
							first[i] = body
						}
						complete += len(bodies) / lines
					}
					completed[sender].Add(1)
				}
			})
		}
		awaitMore := func() {
			small, large := completed[0].Load(), completed[1].Load()
			eventually.True(t, "more batches", func() bool { return completed[0].Load() > small+1 && completed[1].Load() > large+1 })
		}
		awaitMore()
		nodes.kill(nodes.leader())
		awaitMore()
	})
}

func TestALoadBalancerCarriesTheLargestBatchAndThoseOfTheGoLibrary(t *testing.T) {
	eachNodeBalancer(t, func(t *testing.T, balance nodeBalancer) {
		node := startProcesses(t, 1).nodes[0].HTTP
		c := plainClient{addr: balance(t, []string{node, node, node}, "")}
		largest := batchOf("k", 8, 4<<20/8-len(batchOf("k", 1, 0)))
		eventually.True(t, "a batch of 4 MiB", func() bool { return len(c.stored(t, largest)) == 8 })

		library, err := onced.New(onced.Config{Nodes: []string{c.addr}, Timeout: patience})
		orFatal(t, err)
		defer library.CloseIdleConnections()
		for range 3 { // the first round gets the offer
			var all sync.WaitGroup
			for i := range 32 {
				all.Go(func() {
					if created, err := library.CreateResource(t.Context(), i, onced.CreateOptions{}); err != nil || string(created.Data) != fmt.Sprint(i) {
						t.Errorf("create %d: %+v, %v", i, created, err)
					}
				})
			}
			all.Wait()
		}
	})
}

// The stand-in for the nodes ends its response only after the client has read the first result.
func TestALoadBalancerPassesOnEachResultOfABatchAtOnce(t *testing.T) {
	eachNodeBalancer(t, func(t *testing.T, balance nodeBalancer) {
		const first = `{"index":0,"status":201,"replayed":true,"body":"{}"}` + "\n"
		received := make(chan struct{})
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/create/batch" {
				_, _ = io.Copy(io.Discard, r.Body)
				_, _ = io.WriteString(w, first)
				_ = http.NewResponseController(w).Flush()
				<-received
				_, _ = io.WriteString(w, "last")
			}
		}))
		t.Cleanup(node.Close)
		release := sync.OnceFunc(func() { close(received) })
		defer release()
		addr := balance(t, slices.Repeat([]string{node.Listener.Addr().String()}, 3), "")
		res, err := client.Post("http://"+addr+"/create/batch", "application/jsonl", strings.NewReader(batchOf("k", 2, 1)))
		orFatal(t, err)
		defer res.Body.Close()
		body := bufio.NewReader(res.Body)
		line, _ := body.ReadString('\n')
		release()
		if rest, err := io.ReadAll(body); line != first || string(rest) != "last" {
			t.Errorf("got %q, and then %q, %v", line, rest, err)
		}
	})
}
