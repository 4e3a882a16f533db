package system

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/internal/tests/process"
)

// nodeBalancer starts a load balancer for the API of three nodes, and returns the address for clients.
// ca is the file with the nodes' CA, or "" for nodes without TLS.
type nodeBalancer func(t *testing.T, nodes []string, ca string) string

// eachNodeBalancer runs a test with each supplied file for nodes.
func eachNodeBalancer(t *testing.T, test func(*testing.T, nodeBalancer)) {
	t.Parallel()
	t.Run("HAProxy", func(t *testing.T) {
		haproxy(t) // check this before starting the nodes
		test(t, haproxyForNodes)
	})
	t.Run("nginx", func(t *testing.T) {
		installed(t, "nginx", "nginx-light")
		test(t, nginxForNodes)
	})
}

func haproxyForNodes(t *testing.T, nodes []string, ca string) string {
	t.Helper()
	if ca == "" {
		return startBalancer(t, nodes, nodes).api
	}
	return startBalancer(t, nodes, nodes, "ONCED_API_SSL=ssl verify required ca-file "+ca).api
}

func nginxForNodes(t *testing.T, nodes []string, ca string) string {
	t.Helper()
	var edits []string
	if ca != "" {
		edits = []string{"#set ", "set ", "#proxy_ssl", "proxy_ssl", "/etc/nginx/onced-ca.pem", ca}
	}
	addr := freeAddr(t)
	startServer(t, nginxWith(t, nodesConf(t, addr, nodes, edits...)), &process.Log{}, addr)
	return addr
}

// nodesConf returns a copy of nginx's file for nodes, with the addresses of this test.
func nodesConf(t *testing.T, listen string, nodes []string, edits ...string) string {
	t.Helper()
	for i, addr := range append([]string{listen}, nodes...) {
		edits = append(edits, fmt.Sprint("127.0.0.1:", 8000+i), addr)
	}
	return writeFile(t, edited(t, "../../../deploy/nginx/nodes.conf", edits...))
}

// plainClient calls the API at one address, and never retries.
type plainClient struct {
	addr string
	dial dialer // nil for this host
}

// expect makes a call, and returns the body of the response. Any other status than want fails the test.
func (c plainClient) expect(t *testing.T, want int, call, body string, header ...string) string {
	t.Helper()
	status, text, err := c.send(call, body, header...)
	if err != nil || status != want {
		t.Errorf("%s: got %d %.300s, error %v; want %d", call, status, text, err, want)
	}
	return text
}

// send makes a call such as "GET /livez". It uses a new connection, on which net/http repeats nothing.
func (c plainClient) send(call, body string, header ...string) (status int, text string, err error) {
	method, path, _ := strings.Cut(call, " ")
	r, err := http.NewRequest(method, "http://"+c.addr+path, strings.NewReader(body))
	if err != nil {
		return 0, "", err
	}
	r.Header.Set("Content-Type", "application/json")
	for pair := range slices.Chunk(header, 2) {
		r.Header.Set(pair[0], pair[1])
	}
	res, err := (&http.Client{Timeout: patience, Transport: &http.Transport{DialContext: c.dial, DisableKeepAlives: true}}).Do(r)
	if err != nil {
		return 0, "", err
	}
	defer res.Body.Close()
	all, err := io.ReadAll(res.Body)
	return res.StatusCode, string(all), err
}

func createOf(key string, size int) string {
	return fmt.Sprintf(`{"idempotencyKey":%q,"data":%q}`, key, strings.Repeat("x", size))
}

func TestALoadBalancerServesTheWholeAPI(t *testing.T) {
	eachNodeBalancer(t, func(t *testing.T, balance nodeBalancer) {
		nodes := startProcesses(t, 1, "--max-body", "2MiB")
		node := nodes.nodes[0].HTTP
		c := plainClient{addr: balance(t, []string{node, node, node}, "")}
		c.expect(t, 201, "POST /create", createOf("large", 1100<<10)) // above nginx's default limit
		for _, path := range []string{"/resources", "/v1/keys", "/v1/cluster", "/v1/cluster/state", "/metrics", "/readyz", "/ui/"} {
			c.expect(t, 200, "GET "+path, "")
		}
		for _, key := range []string{"a/b", "a//b", "../a?%"} { // none may be decoded or cleaned on its way
			mustRun(t, "key", "claim", key, "--addr", c.addr)
			mustRun(t, "key", "get", key, "--addr", node)
			mustRun(t, "key", "forget", key, "--force", "--addr", c.addr)
		}
		l := nodes.load(8, 0)
		l.awaitMore(256) // with so many keys, a slow backup would report its progress in a 102 response
		l.end()
		mustRun(t, "backup", filepath.Join(t.TempDir(), "backup"), "--addr", c.addr)
		useConnectionAfterBackup(t, c.addr)
	})
}

// The server stands for a node with millions of keys, whose check takes over a second.
func TestNginxServesABackupThatWouldReportProgress(t *testing.T) {
	t.Parallel()
	installed(t, "nginx", "nginx-light")
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/backup" && r.Header.Get(protocol.ProgressHeader) == "true" {
			w.WriteHeader(http.StatusProcessing)
		}
		_, _ = io.WriteString(w, "done")
	}))
	defer server.Close()
	useConnectionAfterBackup(t, nginxForNodes(t, slices.Repeat([]string{server.Listener.Addr().String()}, 3), ""))
}

// A load balancer that takes a backup's 102 for the final response ignores the connection's next request.
func useConnectionAfterBackup(t *testing.T, addr string) {
	t.Helper()
	single := &http.Client{Timeout: client.Timeout, Transport: &http.Transport{MaxConnsPerHost: 1}}
	defer single.CloseIdleConnections()
	for _, path := range []string{"/v1/backup", "/livez"} {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+addr+path, nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set(protocol.ProgressHeader, "true")
		res, err := single.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		_, err = io.Copy(io.Discard, res.Body)
		if res.Body.Close(); err != nil || res.StatusCode != http.StatusOK {
			t.Errorf("%s: %s, error %v", path, res.Status, err)
		}
	}
}

func TestALoadBalancerRepeatsOnlySafeCallsOfTheAPI(t *testing.T) {
	eachNodeBalancer(t, func(t *testing.T, balance nodeBalancer) {
		var requests atomic.Int64
		c := plainClient{addr: balance(t, []string{dying(t, true, &requests), dying(t, true, &requests), dying(t, true, &requests)}, "")}
		for call, safe := range map[string]bool{
			"POST /create": true, "POST /create?namespace=a": true, "POST /create/batch": true, "POST /create/batch?namespace=a": true,
			"GET /resources/1": true, "DELETE /resources/1": true,
			"POST /v1/keys/a%2Fb/claim": true, "POST /v1/keys/k/renew": true, "POST /v1/keys/k/complete": true,
			"POST /v1/keys/k/release": true, "POST /v1/keys/k/fail": true, "POST /v1/keys/k/cancel": true,
			"GET /v1/keys": true, "GET /v1/backup": true,

			"POST /v1/keys/k/resolve": false, "POST /v1/keys/claim/erase": false, "POST /v1/keys/k%2Fclaim%3F/resolve": false,
			"DELETE /v1/keys/k": false, "DELETE /v1/keys/..%2F..%2Fresources%2F1": false, "DELETE /v1/cluster/nodes/n1": false,
			"POST /v1/cluster/transfer": false, "POST /v1/tokens": false, "POST /v1/commands": false,
		} {
			for _, header := range [][]string{nil, {"Prefer", "wait=1"}} {
				requests.Store(0)
				status, _, err := c.send(call, "", header...)
				if n := requests.Load(); err != nil || status < 502 || n == 0 || n > 1 != safe {
					t.Errorf("%s %v: sent %d times, status %d, error %v", call, header, n, status, err)
				}
			}
		}
	})
}

// The stand-in for the nodes is ready, but hangs at the first try of each call. The short timeouts are cut to
// 0.2 s here, and those for calls that may wait to 0.3 s. A call with any other timeout outlasts the client's.
func TestALoadBalancerTakesASafeCallPastAHungNode(t *testing.T) {
	t.Parallel()
	for name, balance := range map[string]func(t *testing.T, listen, node string){
		"HAProxy": func(t *testing.T, listen, node string) {
			startHAProxyForNode(t, listen, node, "server 12s", "server 200ms", "server 45s", "server 300ms", "timeout server 120s", "timeout server 1h")
		},
		"nginx": func(t *testing.T, listen, node string) {
			installed(t, "nginx", "nginx-light")
			file := nodesConf(t, listen, []string{node, node, node}, "proxy_read_timeout 4s", "proxy_read_timeout 200ms", "proxy_read_timeout 45s", "proxy_read_timeout 300ms")
			startServer(t, nginxWith(t, file), &process.Log{}, listen)
		},
	} {
		t.Run(name, func(t *testing.T) {
			var tried sync.Map
			node := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
				if _, again := tried.LoadOrStore(r.Method+r.RequestURI+r.Header.Get("Prefer"), true); !again && r.URL.Path != "/readyz" && r.URL.Path != "/livez" {
					<-r.Context().Done()
				}
			}))
			t.Cleanup(node.Close)
			c := plainClient{addr: freeAddr(t)}
			balance(t, c.addr, node.Listener.Addr().String())
			for _, call := range []string{
				"POST /create", "POST /create?namespace=a", "POST /create/batch", "GET /resources", "GET /resources/1", "DELETE /resources/1", "GET /v1/keys/k",
				"POST /v1/keys/a%2Fb/claim", "POST /v1/keys/k/renew", "POST /v1/keys/k/complete", "POST /v1/keys/k/cancel",
			} {
				c.expect(t, 200, call, "")
			}
			c.expect(t, 200, "POST /v1/keys/k/claim", "{}", "Prefer", "wait=1")
			c.expect(t, 200, "GET /resources", "", "Prefer", "wait=1")
		})
	}
}

// Each call takes 1 s, and the timeout for ordinary calls is 0.2 s here.
func TestHAProxyLetsSlowCallsFinish(t *testing.T) {
	t.Parallel()
	node := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/readyz" && r.URL.Path != "/livez" {
			time.Sleep(time.Second)
		}
	}))
	t.Cleanup(node.Close)
	c := plainClient{addr: freeAddr(t)}
	startHAProxyForNode(t, c.addr, node.Listener.Addr().String(), "server 12s", "server 200ms")
	var all sync.WaitGroup
	for _, call := range []string{"GET /v1/backup", "GET /v1/cluster/state", "GET /v1/keys?state=unknown", "POST /v1/cluster/nodes", "DELETE /v1/keys/k"} {
		all.Go(func() { c.expect(t, 200, call, "") })
	}
	c.expect(t, 200, "POST /v1/keys/k/claim", "{}", "Prefer", "wait=1")
	all.Wait()
}

// startHAProxyForNode runs an edited haproxy.cfg, in which all three nodes have the same address.
func startHAProxyForNode(t *testing.T, listen, node string, edits ...string) {
	t.Helper()
	command := exec.Command(haproxy(t), "-db", "-f", writeFile(t, edited(t, haproxyConfig, edits...)))
	command.Env = append(os.Environ(), "ONCED_GATEWAY_BIND=off", "ONCED_API_BIND="+listen)
	for _, n := range []string{"N1", "N2", "N3"} {
		command.Env = append(command.Env, "ONCED_"+n+"_API_PORT="+portOf(t, node), "ONCED_"+n+"_GATEWAY_PORT="+portOf(t, node))
	}
	startServer(t, command, &process.Log{}, listen)
}

func TestALoadBalancerTakesAnyCallPastNodesThatRefuseConnections(t *testing.T) {
	eachNodeBalancer(t, func(t *testing.T, balance nodeBalancer) {
		node := startProcesses(t, 1).nodes[0].HTTP
		c := plainClient{addr: balance(t, []string{loopback.Refusing(t), loopback.Refusing(t), node}, "")}
		mustRun(t, "token", "create", "shop", "--namespace", "shop", "--addr", c.addr)
	})
}

func TestALoadBalancerVerifiesTheCertificatesOfNodes(t *testing.T) {
	eachNodeBalancer(t, func(t *testing.T, balance nodeBalancer) {
		own, other := filepath.Join(t.TempDir(), "own.pem"), filepath.Join(t.TempDir(), "other.pem")
		mustRun(t, "cert", "init", own)
		mustRun(t, "cert", "init", other)
		nodes := newProcesses(t, 1, "--tls", own)
		nodes.speakTLS(own)
		nodes.start(0)
		nodes.awaitReady()
		token := "Bearer " + strings.TrimSpace(nodes.must("token", "create", "shop", "--namespace", "shop", "--tls", own))
		for file, want := range map[string]int{own: 201, other: 503} {
			ca := writeFile(t, string(authorities(t, file).Trusted()))
			c := plainClient{addr: balance(t, slices.Repeat([]string{nodes.nodes[0].HTTP}, 3), ca)}
			c.expect(t, want, "POST /create", createOf("k", 1), "Authorization", token)
		}
	})
}

func TestNginxServesNodesAndGatewaysTogether(t *testing.T) {
	t.Parallel()
	installed(t, "nginx", "nginx-light")
	api, gateway := freeAddr(t), freeAddr(t)
	node := startProcesses(t, 1, "--gateway-addr", gateway, "--upstream", newCountingUpstream(t).url, withGuests).nodes[0].HTTP
	gatewaysConf, shop := configured(t, "../../../deploy/nginx/onced.conf", []string{gateway, gateway, gateway}, "")
	log := &process.Log{}
	startServer(t, nginxWith(t, nodesConf(t, api, []string{node, node, node}), gatewaysConf), log, api, shop)
	plainClient{addr: api}.expect(t, 201, "POST /create", createOf("k", 1))
	plainClient{addr: shop}.expect(t, 201, "POST /charges", "{}", "Idempotency-Key", randomKey)
	if strings.Contains(log.String(), "[warn]") {
		t.Error("nginx warns about its configuration")
	}
}

// The claim waits for 2 s, and the timeout for other calls is 0.2 s here.
func TestNginxLetsAClaimWait(t *testing.T) {
	t.Parallel()
	node, addr := startProcesses(t, 1).nodes[0].HTTP, freeAddr(t)
	impatientNginx(t, addr, node)
	plainClient{addr: node}.expect(t, 201, "POST /v1/keys/k/claim", `{"lease":"1h"}`)
	plainClient{addr: addr}.expect(t, 409, "POST /v1/keys/k/claim", "{}", "Prefer", "wait=2")
}

// With least_conn, every try would go to a dead node, because the waiting claim gives the live node more connections.
func TestNginxTakesAnOperatorsCallToTheOnlyLiveNodeWhileItIsBusy(t *testing.T) {
	t.Parallel()
	installed(t, "nginx", "nginx-light")
	nodes := newProcesses(t, 1)
	node := nodes.nodes[0].HTTP
	servers := []string{loopback.Refusing(t), loopback.Refusing(t), node}
	var edits []string // however long the node takes to start, nginx must remember its failure
	for i, addr := range servers {
		edits = append(edits, fmt.Sprintf("server 127.0.0.1:%d;", 8001+i), "server "+addr+" fail_timeout=1h;")
	}
	c := plainClient{addr: freeAddr(t)}
	file := nodesConf(t, c.addr, servers, edits...)
	startServer(t, nginxWith(t, file), &process.Log{}, c.addr)
	c.expect(t, 503, "GET /livez", "") // nginx now uses the "backup" lines, which never count as failed
	nodes.start(0)
	nodes.awaitReady()
	plainClient{addr: node}.expect(t, 201, "POST /v1/keys/held/claim", `{"lease":"1h"}`)
	var waited atomic.Bool
	var claim sync.WaitGroup
	defer claim.Wait()
	claim.Go(func() {
		defer waited.Store(true)
		c.expect(t, 409, "POST /v1/keys/held/claim", "{}", "Prefer", "wait=1")
	})
	for !waited.Load() && !t.Failed() {
		c.expect(t, 409, "DELETE /v1/keys/held", "") // the node refuses to forget a claimed key
	}
}

// nginx does not count a try as failed if the client hangs up first. This test reads the file, since a busy
// machine cannot tell 4 s from 5 s.
func TestNginxGivesUpOnAHungNodeBeforeTheLibrariesDo(t *testing.T) {
	const librariesWait = 5 // seconds
	for _, timeout := range []string{
		`proxy_connect_timeout (\d+)s`,
		`proxy_send_timeout (\d+)s`,
		`location @repeatable {[^}]*proxy_read_timeout (\d+)s`,
		`location @last {[^}]*proxy_read_timeout (\d+)s`,
	} {
		if seconds := numberInNodesConf(t, timeout); seconds >= librariesWait {
			t.Errorf("%s: %d s, want less than %d s", timeout, seconds, librariesWait)
		}
	}
}

// numberInNodesConf returns the number in the first match of pattern, which has one group.
func numberInNodesConf(t *testing.T, pattern string) int {
	t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(edited(t, "../../../deploy/nginx/nodes.conf"))
	if match == nil {
		t.Fatalf("nodes.conf does not match %s", pattern)
	}
	n, err := strconv.Atoi(match[1])
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// nginx refuses a zone of fewer than eight pages, and some arm64 and ppc64le kernels have pages of 64 KiB.
func TestNginxHasAZoneForLargePages(t *testing.T) {
	const needed = 8 * 64 << 10
	if size := numberInNodesConf(t, `zone onced_nodes (\d+)m;`) << 20; size < needed {
		t.Errorf("the zone has %d bytes, want at least %d", size, needed)
	}
}

func TestNginxExplainsThatNoNodeResponds(t *testing.T) {
	t.Parallel()
	c := plainClient{addr: nginxForNodes(t, []string{loopback.Refusing(t), loopback.Refusing(t), loopback.Refusing(t)}, "")}
	c.expect(t, 502, "DELETE /v1/keys/k", "")
	status, header, body := sendOnce(t, "GET", "http://"+c.addr+"/v1/keys/k.html", "", nil)
	if status != 503 || (passage{body: body}).problem() != "unavailable" || header.Get("Retry-After") != "1" || header.Get("Content-Type") != "application/problem+json" {
		t.Errorf("%d %v %s", status, header, body)
	}
}
