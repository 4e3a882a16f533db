package system

import (
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/loopback"
)

// refuser passes its health checks, and responds to all else with one problem, as a node or gateway writes it.
type refuser struct {
	addr     string
	requests atomic.Int64
	clients  sync.Map // the addresses from which those requests came
}

func startRefuser(t *testing.T, p *protocol.Problem) *refuser {
	t.Helper()
	s := new(refuser)
	server := httptest.NewServer(respond.WithFailover(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/readyz") || r.URL.Path == "/livez" {
			return
		}
		s.requests.Add(1)
		s.clients.Store(r.RemoteAddr, nil)
		_, _ = io.Copy(io.Discard, r.Body)
		p.Write(w)
	}), func() bool { return false }))
	t.Cleanup(server.Close)
	s.addr = server.Listener.Addr().String()
	return s
}

// startOverloaded starts a refuser that asks for a pause of 7 s.
func startOverloaded(t *testing.T) *refuser {
	p := *protocol.Overloaded
	p.RetryAfter = 7
	return startRefuser(t, &p)
}

// wantsPause sends a POST with a key, which must get a 503 of this type with the refuser's Retry-After.
func wantsPause(t *testing.T, url, problem string) {
	t.Helper()
	status, header, body := sendOnce(t, http.MethodPost, url, "k", strings.NewReader("{}"))
	if status != 503 || (passage{body: body}).problem() != problem || header.Get("Retry-After") != "7" || header.Get("Content-Type") != protocol.ProblemMedia {
		t.Errorf("%s: %d %v %s", url, status, header, body)
	}
}

func TestALoadBalancerPassesOnTheRefusalOfAnOverloadedNode(t *testing.T) {
	eachNodeBalancer(t, func(t *testing.T, balance nodeBalancer) {
		a, b, c := startOverloaded(t), startOverloaded(t), startOverloaded(t)
		addr := balance(t, []string{a.addr, b.addr, c.addr}, "")
		for range 3 {
			wantsPause(t, "http://"+addr+"/create", "overloaded")
			wantsPause(t, "http://"+addr+"/create/batch", "overloaded")
			wantsPause(t, "http://"+addr+"/v1/keys/k/claim", "overloaded")
		}
		if n := a.requests.Load() + b.requests.Load() + c.requests.Load(); n != 9 {
			t.Errorf("9 calls were sent %d times", n)
		}
	})
}

func TestALoadBalancerPassesOnTheRefusalOfAnOverloadedGateway(t *testing.T) {
	t.Parallel()
	for name, balance := range balancers {
		t.Run(name, func(t *testing.T) {
			a, b, c := startOverloaded(t), startOverloaded(t), startOverloaded(t)
			gateways := []string{a.addr, b.addr, c.addr}
			addr := balance(t, gateways, gateways)
			for range 3 {
				wantsPause(t, "http://"+addr+"/charges", "overloaded")
				wantsPause(t, "http://"+addr+"/unlisted", "overloaded")
			}
			if n := a.requests.Load() + b.requests.Load() + c.requests.Load(); n != 6 {
				t.Errorf("6 requests were sent %d times", n)
			}
		})
	}
}

func TestNginxKeepsAnOverloadedNodeAndItsConnection(t *testing.T) {
	t.Parallel()
	overloaded, other := startOverloaded(t), startRefuser(t, protocol.KeyReused)
	c := plainClient{addr: nginxForNodes(t, []string{overloaded.addr, other.addr, other.addr}, "")}
	for range 12 {
		if _, _, err := c.send("POST /create", "{}"); err != nil {
			t.Fatal(err)
		}
	}
	connections := 0
	for range overloaded.clients.Range {
		connections++
	}
	if n := overloaded.requests.Load(); n != 4 || connections != 1 {
		t.Errorf("the overloaded node got %d of 12 calls, over %d connections", n, connections)
	}
}

// A resource with too many values keeps the field in the state building.
func TestALoadBalancerPassesOnAHeldRequestWithoutLeavingItsNode(t *testing.T) {
	eachNodeBalancer(t, func(t *testing.T, balance nodeBalancer) {
		node := plainClient{addr: startProcesses(t, 1).nodes[0].HTTP}
		var numbers []string
		for n := range fsm.MaxIndexedValues + 1 {
			numbers = append(numbers, strconv.Itoa(n))
		}
		node.expect(t, 201, "POST /create", `{"idempotencyKey":"k","data":{"n":[`+strings.Join(numbers, ",")+`]}}`)
		node.expect(t, 202, "POST /v1/unique", `{"field":"n.*"}`)
		c := plainClient{addr: balance(t, []string{node.addr, node.addr, node.addr}, "")}
		if text := c.expect(t, 503, "GET /resources?unique=n.*&value=1", ""); !strings.Contains(text, "covers 0 of 1 resources") {
			t.Errorf("the response lacks the build's progress: %s", text)
		}
		tries := regexp.MustCompile(`route="/resources",status="503"} (\d+)`).FindStringSubmatch(node.expect(t, 200, "GET /metrics", ""))
		if tries == nil || tries[1] != "1" && tries[1] != "2" { // nginx sends it once more, for the node's own explanation
			t.Errorf("the node has counted %q, want one or two tries", tries)
		}
	})
}

func TestNginxLeavesAnUnavailableNode(t *testing.T) {
	t.Parallel()
	unavailable, other := startRefuser(t, protocol.Unavailable), startRefuser(t, protocol.KeyReused)
	c := plainClient{addr: nginxForNodes(t, []string{unavailable.addr, other.addr, other.addr}, "")}
	for range 12 {
		c.expect(t, protocol.KeyReused.Status, "POST /create", "{}")
	}
	if n := unavailable.requests.Load(); n >= 4 {
		t.Errorf("the unavailable node got %d of 12 calls", n)
	}
}

func TestNginxDoesNotPromiseThatNothingWasStoredAfterAnotherTry(t *testing.T) {
	t.Parallel()
	var requests atomic.Int64
	addr := nginxForNodes(t, []string{dying(t, true, &requests), loopback.Refusing(t), startOverloaded(t).addr}, "")
	wantsPause(t, "http://"+addr+"/create", "unavailable")
}
