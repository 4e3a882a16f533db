package system

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/process"
)

// balanceOwn runs HAProxy with gateways.cfg. Each gateway has an address for clients and one for
// /readyz. edits change haproxy.cfg.
func balanceOwn(t *testing.T, gateways, ready []string, edits ...string) *balancer {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(filepath.Dir(haproxyConfig), "gateways.cfg"))
	if err != nil {
		t.Fatal(err)
	}
	list, _, _ := strings.Cut(string(text), "  server web-1 ")
	for i := range gateways {
		list += fmt.Sprintf("  server web-%d %s port %s\n", i+1, gateways[i], portOf(t, ready[i]))
		list += fmt.Sprintf("  server web-%d-unready %s port %s backup no-check\n", i+1, gateways[i], portOf(t, ready[i]))
	}
	b := &balancer{gateway: freeAddr(t), log: &process.Log{}}
	b.process = exec.Command(haproxy(t), "-db", "-f", writeFile(t, edited(t, haproxyConfig, edits...)), "-f", writeFile(t, list))
	b.process.Env = append(os.Environ(), "ONCED_OWN_GATEWAYS=1", "ONCED_GATEWAY_BIND="+b.gateway)
	startServer(t, b.process, b.log, b.gateway)
	return b
}

func TestHAProxyServesFiveGatewaysOfOneNode(t *testing.T) {
	t.Parallel()
	haproxy(t)
	s := &service{processes: startProcesses(t, 1), upstream: newCountingUpstream(t), beside: newProcesses(t, 5)}
	var ready []string
	for i, p := range s.beside.nodes {
		s.gateways, ready = append(s.gateways, freeAddr(t)), append(ready, p.HTTP)
		s.startGateway(i)
	}
	s.beside.awaitReady()
	s.balancer = balanceOwn(t, s.gateways, ready)
	l := s.traffic("five", 8)
	eventually.True(t, "every gateway to get requests", func() bool {
		for i := range s.gateways {
			if !strings.Contains(s.log.String(), fmt.Sprintf("gateways/web-%d ", i+1)) {
				return false
			}
		}
		return true
	})
	l.end()
	s.beside.kill(4)
	l.allStand()
	eventually.True(t, "HAProxy to see that the gateway is down", func() bool { return strings.Contains(s.log.String(), "Server gateways/web-5 is DOWN") })
	if strings.Contains(s.log.String(), "apis/") {
		t.Error("HAProxy checks nodes that nobody has named")
	}
}
