package system

import (
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/process"
)

// balanceDying runs HAProxy with a master process, as systemd does, in front of gateways that die of each request.
func balanceDying(t *testing.T, file string, requests *atomic.Int64, environ ...string) *balancer {
	t.Helper()
	b := &balancer{gateway: freeAddr(t), log: &process.Log{}, process: exec.Command(haproxy(t), "-W", "-db", "-f", file)}
	b.process.Env = append(environ, "ONCED_GATEWAY_BIND="+b.gateway, "ONCED_API_BIND="+freeAddr(t))
	port := portOf(t, dying(t, true, requests))
	for _, node := range []string{"N1", "N2", "N3"} {
		b.process.Env = append(b.process.Env, "ONCED_"+node+"_GATEWAY_PORT="+port, "ONCED_"+node+"_API_PORT="+port)
	}
	startServer(t, b.process, b.log, b.gateway)
	return b
}

func TestAReloadOfHAProxyReadsTheListedPaths(t *testing.T) {
	t.Parallel()
	var requests atomic.Int64
	resends := func(b *balancer, path string) bool {
		requests.Store(0)
		sendOnce(t, "POST", "http://"+b.gateway+path, "k", strings.NewReader("{}"))
		return requests.Load() > 1
	}
	file := writeFile(t, edited(t, haproxyConfig, "(/charges)", "(/refunds)"))
	b := balanceDying(t, file, &requests)
	if !resends(b, "/refunds") {
		t.Error("a listed path is not sent again")
	}
	orFatal(t, os.WriteFile(file, []byte(edited(t, haproxyConfig)), 0o600))
	eventually.True(t, "HAProxy to reload", func() bool { // a master that is still starting ignores the signal
		began := strings.Contains(b.log.String(), "Reloading") || strings.Contains(b.log.String(), "Reexecuting")
		if !began {
			orFatal(t, b.process.Process.Signal(syscall.SIGUSR2))
		}
		return began
	})
	eventually.True(t, "the old worker to exit", func() bool { return strings.Contains(b.log.String(), "exited with code") })
	if resends(b, "/refunds") || !resends(b, "/charges") {
		t.Error("the old list is still in force")
	}
	if b = balanceDying(t, file, &requests, "LISTED_PATHS=^/orders$"); resends(b, "/charges") || !resends(b, "/orders") {
		t.Error("LISTED_PATHS does not replace the file's list")
	}
}

// "Listed paths" in docs/deploy.md names this limit, and its remedy.
func TestHAProxyReportsADeadGatewayOnlyOnANewConnection(t *testing.T) {
	t.Parallel()
	for option, wants502 := range map[string]bool{"": false, "  option httpclose\n": true} {
		file := writeFile(t, edited(t, haproxyConfig, "\nfrontend gateway\n", "\nfrontend gateway\n"+option))
		origin := "http://" + balanceDying(t, file, new(atomic.Int64)).gateway
		reusing := &http.Client{Transport: &http.Transport{MaxConnsPerHost: 1}, Timeout: patience}
		res, err := reusing.Get(origin + "/livez")
		orFatal(t, err)
		res.Body.Close()
		if res, err = reusing.Post(origin+"/refunds", "text/plain", strings.NewReader("5")); err == nil {
			res.Body.Close()
		}
		if got502 := err == nil && res.StatusCode == http.StatusBadGateway; got502 != wants502 {
			t.Errorf("with %q, the client gets %v, %v", option, res, err)
		}
		reusing.CloseIdleConnections()
	}
}
