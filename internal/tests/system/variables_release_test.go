package system

import (
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/released"
)

// Up to release 0.18.0, onced serve ignored this variable. Obeying it moves every key.
const ignoredVariable = "ONCED_NAMESPACE=header:X-Tenant"

// tenantShop is a cluster with built-in gateways whose nodes differ in release and environment.
type tenantShop struct{ *gated }

func newTenantShop(t *testing.T, nodes int) tenantShop {
	t.Helper()
	g := &gated{up: startUpstream(t), processes: newProcesses(t, nodes)}
	for range nodes {
		g.addrs = append(g.addrs, freeAddr(t))
	}
	return tenantShop{g}
}

// serve starts node i. All nodes but the first join it.
func (s tenantShop) serve(i int, program func() (string, error), variables ...string) {
	s.t.Helper()
	p := s.nodes[i]
	command := exec.Command(built(s.t, program), "serve", "--node-id", p.ID, "--data-dir", p.Dir, "--http-addr", p.HTTP, "--raft-addr", p.Raft,
		"--gateway-addr", s.addrs[i], "--upstream", "http://"+s.up.addr)
	if i > 0 {
		command.Args = append(command.Args, "--join", s.nodes[0].Raft)
	}
	command.Env = append(command.Environ(), variables...)
	s.launch(p, command)
}

// join starts the empty node i with the current version and ignoredVariable, and has it added.
func (s tenantShop) join(i int) {
	s.t.Helper()
	p := s.nodes[i]
	s.serve(i, binary, ignoredVariable)
	eventually.True(s.t, p.ID+" to wait", func() bool { return strings.Contains(p.Log.String(), "onced node add "+p.ID) })
	s.must("node", "add", p.ID, p.Raft, "--nonvoter")
}

// order sends a tenant's order through node i, and checks how often the service has got any order.
func (s tenantShop) order(i int, tenant string, wantRuns int) {
	s.t.Helper()
	s.awaitReady()
	r := s.send(i, "/orders", "order-1", "Authorization", "Bearer backend", "X-Tenant", tenant)
	if runs := len(s.up.hits("order-1")); r.status != http.StatusCreated || runs != wantRuns {
		s.t.Fatalf("tenant %s got %d %s (%v) after %d runs, want %d runs", tenant, r.status, r.body, r.err, runs, wantRuns)
	}
}

func (s tenantShop) wantRefusal(i int) {
	s.t.Helper()
	status, log := s.awaitExit(i), s.nodes[i].Log.String()
	if status != exitSettings || !strings.Contains(log, "unset ONCED_NAMESPACE") || !strings.Contains(log, "--namespace or ONCED_GATEWAY_NAMESPACE") {
		s.t.Fatalf("it exits with %d", status)
	}
}

func TestAVariableThatWasIgnoredStopsTheUpgrade(t *testing.T) {
	t.Parallel()
	released.Need(t)
	old, s := ofRelease(released.Named("0.18.0")), newTenantShop(t, 2)
	s.serve(0, old, ignoredVariable)
	s.order(0, "a", 1)
	s.join(1)
	s.wantRefusal(1)
	s.must("node", "remove", "n2")

	for _, stop := range []func(int){s.kill, s.mustTerminate} { // after the crash, the store is still empty
		stop(0)
		s.serve(0, binary, ignoredVariable)
		s.wantRefusal(0)
		s.serve(0, old, ignoredVariable)
		s.order(0, "a", 1)
	}

	s.mustTerminate(0)
	s.serve(0, binary, "ONCED_GATEWAY_NAMESPACE=authorization")
	s.order(0, "a", 1)
}

func TestAVariableThatWasIgnoredIsAdoptedByItsLongName(t *testing.T) {
	t.Parallel()
	released.Need(t)
	s := newTenantShop(t, 2)
	s.serve(0, ofRelease(released.Named("0.18.0")), ignoredVariable)
	s.awaitReady()
	s.mustTerminate(0)
	s.serve(0, binary, ignoredVariable, "ONCED_GATEWAY_NAMESPACE=header:X-Tenant")
	s.order(0, "a", 1)
	s.order(0, "b", 2)

	// Once the cluster is upgraded, the short name is enough, although its log begins with the old release.
	eventually.True(t, "the upgrade to end", func() bool { return s.level(0) > released.Named("0.18.0").Level })
	s.kill(0)
	s.serve(0, binary, ignoredVariable)
	s.order(0, "a", 2)
	s.join(1)
	s.order(1, "b", 2)
}

func TestANewClusterRestartsWithAVariableOfTheGateway(t *testing.T) {
	t.Parallel()
	s := newTenantShop(t, 1)
	s.serve(0, binary, ignoredVariable)
	s.order(0, "a", 1)
	for _, stop := range []func(int){s.kill, s.mustTerminate} {
		stop(0)
		s.serve(0, binary, ignoredVariable)
		s.order(0, "b", 2)
	}
}
