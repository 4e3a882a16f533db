package system

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/needs"
	"github.com/onced/onced/internal/tests/process"
)

// installed returns the path of a program that a test needs.
func installed(t *testing.T, program, debianPackage string) string {
	t.Helper()
	if testing.Short() {
		t.Skip("this test needs " + program)
	}
	return needs.Program(t, program, debianPackage)
}

// startServer runs a load balancer until the test ends. It returns when the load balancer listens.
func startServer(t *testing.T, cmd *exec.Cmd, log *process.Log, addrs ...string) {
	t.Helper()
	startServerBy(t, (*exec.Cmd).Start, new(net.Dialer).DialContext, cmd, log, addrs...)
}

// startServerBy is startServer for any host, such as one of package netns.
func startServerBy(t *testing.T, start func(*exec.Cmd) error, dial dialer, cmd *exec.Cmd, log *process.Log, addrs ...string) {
	t.Helper()
	cmd.Stdout, cmd.Stderr = log, log
	if err := start(cmd); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM) // its workers end with the master
		_ = cmd.Wait()
		if t.Failed() {
			t.Logf("%s said:\n%s", cmd.Path, log)
		}
	})
	for _, addr := range addrs {
		eventually.True(t, cmd.Path+" to listen", func() bool {
			c, err := dial(t.Context(), "tcp", addr)
			if err == nil {
				c.Close()
			}
			return err == nil
		})
	}
}

// configured writes the configuration from deploy/ to a file, with the addresses of this test: a
// gateway's instead of 127.0.0.1:9001 and so on, and a free one for clients.
func configured(t *testing.T, path string, gateways []string, before string, edits ...string) (file, addr string) {
	t.Helper()
	addr = freeAddr(t)
	replace := append([]string{":9000", ":" + portOf(t, addr)}, edits...)
	for i, gateway := range gateways {
		replace = append(replace, fmt.Sprintf("127.0.0.1:900%d", i+1), gateway)
	}
	file = filepath.Join(t.TempDir(), filepath.Base(path))
	if err := os.WriteFile(file, []byte(before+edited(t, path, replace...)), 0o644); err != nil {
		t.Fatal(err)
	}
	return file, addr
}

// startNginx runs nginx in front of gateways, and returns the address for clients.
func startNginx(t *testing.T, gateways []string, edits ...string) string {
	t.Helper()
	file, addr := configured(t, "../../../deploy/nginx/onced.conf", gateways, "", edits...)
	startServer(t, nginxWith(t, file), &process.Log{}, addr)
	return addr
}

// nginxWith returns the command for an nginx that has these files in its conf.d.
func nginxWith(t *testing.T, files ...string) *exec.Cmd {
	t.Helper()
	program := installed(t, "nginx", "nginx-light")
	text := "pid nginx.pid; daemon off; error_log stderr; events {} http { access_log off;\n" +
		"client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;\n"
	if os.Geteuid() == 0 {
		text = "user root; " + text
	}
	for _, file := range files {
		text += fmt.Sprintf("include %q;\n", file)
	}
	return exec.Command(program, "-p", t.TempDir(), "-e", "stderr", "-c", writeFile(t, text+"}\n"))
}

// startCaddy returns the address for clients.
func startCaddy(t *testing.T, gateways []string, edits ...string) string {
	t.Helper()
	program := installed(t, "caddy", "caddy (2.11.2 or newer, which scripts/test installs)")
	file, addr := configured(t, "../../../deploy/caddy/Caddyfile", gateways, "{\n\tadmin off\n}\n", edits...)
	cmd := exec.Command(program, "run", "--adapter", "caddyfile", "--config", file)
	cmd.Env = append(os.Environ(), "HOME="+filepath.Dir(file), "XDG_CONFIG_HOME=", "XDG_DATA_HOME=") // Caddy writes files there
	startServer(t, cmd, &process.Log{}, addr)
	return addr
}

// countingUpstream is a service that counts how often each key arrives. Each response is different,
// and contains the order from the body. So it shows if a body arrived with the key of another
// request.
type countingUpstream struct {
	url string

	mu   sync.Mutex
	runs map[string]int
}

func newCountingUpstream(t *testing.T) *countingUpstream {
	t.Helper()
	u := &countingUpstream{runs: map[string]int{}}
	server := httptest.NewServer(u)
	t.Cleanup(server.Close)
	u.url = server.URL
	return u
}

func (u *countingUpstream) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var charge struct{ Order string }
	_ = json.NewDecoder(r.Body).Decode(&charge)
	key := r.Header.Get("Idempotency-Key")
	u.mu.Lock()
	u.runs[key]++
	run := u.runs[key]
	u.mu.Unlock()
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusCreated)
	fmt.Fprintf(w, `{"order":%q,"run":%d}`, charge.Order, run)
}

func (u *countingUpstream) ran(key string) int {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.runs[key]
}

// service is an upstream with three nodes and three gateways, behind a load balancer.
type service struct {
	*processes
	*balancer
	upstream *countingUpstream
	gateways []string
	beside   *processes // each `onced gateway`; nil if the gateways are in the nodes
}

// startServiceBeside starts the setup that deploy/ is for: each gateway is a process of its own,
// and HAProxy asks the gateway whether it is ready.
func startServiceBeside(t *testing.T) *service {
	t.Helper()
	haproxy(t) // check this before starting the nodes
	s := &service{processes: startProcesses(t, 3), upstream: newCountingUpstream(t), beside: newProcesses(t, 3)}
	var readyPorts []string
	for i, p := range s.beside.nodes {
		s.gateways = append(s.gateways, freeAddr(t))
		s.startGateway(i)
		readyPorts = append(readyPorts, fmt.Sprintf("ONCED_N%d_READY_PORT=%s", i+1, portOf(t, p.HTTP)))
	}
	s.beside.awaitReady()
	s.balance(readyPorts...)
	return s
}

// startService starts nodes that have their gateways in them.
func startService(t *testing.T) *service {
	t.Helper()
	haproxy(t) // check this before starting the nodes
	s := &service{processes: newProcesses(t, 3), upstream: newCountingUpstream(t)}
	for i := range s.nodes {
		s.gateways = append(s.gateways, freeAddr(t))
		s.startNode(i)
	}
	s.awaitReady()
	s.balance()
	return s
}

// balance starts a new HAProxy in front of the nodes.
func (s *service) balance(environ ...string) {
	s.t.Helper()
	var apis []string
	for _, p := range s.nodes {
		apis = append(apis, p.HTTP)
	}
	s.balancer = startBalancer(s.t, s.gateways, apis, environ...)
}

// gatewayFlags returns the flags of gateway i. The lease is longer than any request to onced takes,
// so that no claim expires before it is used.
func (s *service) gatewayFlags(i int) []string {
	return []string{"--gateway-addr", s.gateways[i], "--upstream", s.upstream.url, withGuests, "--gateway-lease", "11s", "--drain-delay", "3s"}
}

// startNode starts a node with its gateway.
func (s *service) startNode(i int) {
	s.t.Helper()
	s.run(s.nodes[i], slices.Concat([]string{"--peers", s.nodes.Peers()}, s.gatewayFlags(i))...)
}

// startGateway starts a gateway in a process of its own.
func (s *service) startGateway(i int) {
	s.t.Helper()
	s.beside.runGateway(i, s.processes, s.gatewayFlags(i)...)
}

// passage is one request and the response that its client got.
type passage struct {
	key      string
	begun    time.Time
	status   int
	body     string
	replayed bool
	err      error
}

// charge sends one request with a key. Its body contains the key.
func (s *service) charge(key string) passage {
	p := passage{key: key, begun: time.Now()}
	r, err := http.NewRequest(http.MethodPost, "http://"+s.gateway+"/charges", strings.NewReader(fmt.Sprintf(`{"order":%q}`, key)))
	if err != nil {
		p.err = err
		return p
	}
	r.GetBody = nil // otherwise net/http may resend it by itself
	r.Header.Set("Idempotency-Key", key)
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Prefer", "wait=30")
	res, err := client.Do(r)
	if err != nil {
		p.err = err
		return p
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	p.status, p.body, p.err = res.StatusCode, string(body), err
	p.replayed = res.Header.Get("Idempotent-Replayed") == "true"
	return p
}

func (p passage) String() string {
	return fmt.Sprintf("%s: %d %.300s, error %v", p.key, p.status, p.body, p.err)
}

// problem returns the type of a problem, or "".
func (p passage) problem() string {
	var of struct{ Type string }
	_ = json.Unmarshal([]byte(p.body), &of)
	return strings.TrimPrefix(of.Type, "urn:onced:")
}

// traffic is a group of clients that send new keys, and repeat nothing.
type traffic struct {
	s       *service
	clients int
	stop    chan struct{}
	wg      sync.WaitGroup

	mu   sync.Mutex
	seen []passage
}

func (s *service) traffic(name string, clients int) *traffic {
	l := &traffic{s: s, clients: clients, stop: make(chan struct{})}
	for c := range clients {
		l.wg.Go(func() {
			for n := 0; ; n++ {
				select {
				case <-l.stop:
					return
				default:
				}
				p := s.charge(fmt.Sprintf("%s-%d-%d", name, c, n))
				l.mu.Lock()
				l.seen = append(l.seen, p)
				l.mu.Unlock()
			}
		})
	}
	return l
}

func (l *traffic) awaitMore(n int) {
	l.s.t.Helper()
	count := func() int {
		l.mu.Lock()
		defer l.mu.Unlock()
		return len(l.seen)
	}
	want := count() + n
	eventually.True(l.s.t, fmt.Sprintf("%d more responses", n), func() bool { return count() >= want })
}

func (l *traffic) end() {
	close(l.stop)
	l.wg.Wait()
}

// allRanOnce checks that each key ran once, and that its client got the response. One exception: if
// the gateway that died was running a request, its outcome may be unknown. Then the client learns
// that, and the request has run at most once. died is when that gateway died, or zero.
func (l *traffic) allRanOnce(died time.Time) {
	s := l.s
	s.t.Helper()
	unknown := 0
	for _, p := range l.seen {
		ran := s.upstream.ran(p.key)
		switch {
		case p.err == nil && p.status == http.StatusCreated:
			if ran != 1 || p.body != fmt.Sprintf(`{"order":%q,"run":1}`, p.key) {
				s.t.Errorf("ran %d times: %v", ran, p)
			}
		case p.err == nil && p.problem() == "outcome-unknown" && p.begun.Before(died):
			unknown++
			if again := s.charge(p.key); again.problem() != "outcome-unknown" || ran > 1 || s.upstream.ran(p.key) != ran {
				s.t.Errorf("ran %d times, and after a retry %d: %v, then %v", ran, s.upstream.ran(p.key), p, again)
			}
		default:
			s.t.Errorf("failed, and ran %d times: %v", ran, p)
		}
	}
	if unknown > l.clients {
		s.t.Errorf("%d outcomes are unknown; no more than %d requests were in flight", unknown, l.clients)
	}
	s.t.Logf("%d requests, %d of them with an unknown outcome", len(l.seen), unknown)
}

// allStand checks that every response is replayed, and that nothing runs again.
func (l *traffic) allStand() {
	l.s.t.Helper()
	for _, p := range l.seen {
		if p.status != http.StatusCreated {
			continue
		}
		if again := l.s.charge(p.key); again.body != p.body || !again.replayed || l.s.upstream.ran(p.key) != 1 {
			l.s.t.Errorf("first %v, then %v", p, again)
		}
	}
}

// survives kills a gateway and these nodes under load, and checks that every key ran once. It
// leaves them down.
func (s *service) survives(name string, gateway int, nodes ...int) {
	s.t.Helper()
	l := s.traffic(name, 12)
	l.awaitMore(200)
	s.beside.kill(gateway)
	died := time.Now()
	for _, i := range nodes {
		s.kill(i)
	}
	l.awaitMore(200)
	l.end()
	l.allRanOnce(died)
	l.allStand()
	if s.t.Failed() {
		s.t.Fatalf("in the round %s", name)
	}
}

func TestAGatewayThatDiesBehindALoadBalancerFailsNoKeyedRequest(t *testing.T) {
	t.Parallel()
	s := startServiceBeside(t)
	s.survives("gateway-alone", 0)
	// All nodes are ready, so HAProxy can learn this only at the gateway's own port.
	eventually.True(t, "HAProxy to see that the gateway is down", func() bool { return strings.Contains(s.log.String(), "Server gateways/n1 is DOWN") })
	s.startGateway(0)
	s.beside.awaitReady()
	// loseHost kills the leader and the gateway on its host, and starts them again.
	loseHost := func(name string) {
		t.Helper()
		i := s.leader()
		s.survives(name, i, i)
		s.start(i)
		s.startGateway(i)
		s.awaitReady()
		s.beside.awaitReady()
	}
	loseHost("behind-haproxy")
	s.gateway = startNginx(t, s.gateways)
	loseHost("behind-nginx")
	s.gateway = startCaddy(t, s.gateways)
	loseHost("behind-caddy")
	s.agree()
}
